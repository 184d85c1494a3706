-- Gives staged keys their final names, each at most once. Returns what happened to each.
-- KEYS: the receipts, and then for each key: its staged copy, its name, and its other name (that of
-- the copy, or of the elements that wait to be merged). ARGV: the conflict mode, the receipts' TTL.
local receipts, mode = KEYS[1], ARGV[1]

local function publish(staged, key, other)
  local function move(to, receipt, result)
    redis.call('RENAME', staged, to)
    redis.call('SADD', receipts, receipt)
    return result
  end
  if redis.call('SISMEMBER', receipts, key) == 1
      or (mode == 'copy' and redis.call('SISMEMBER', receipts, other) == 1) then
    return 'repeated'
  end
  local staged_type, key_type = redis.call('TYPE', staged).ok, redis.call('TYPE', key).ok
  if staged_type == 'none' then
    return 'gone'
  elseif key_type == 'none' then
    return move(key, key, 'added')
  elseif mode == 'replace' then
    return move(key, key, 'replaced')
  elseif mode == 'copy' and redis.call('EXISTS', other) == 0 then
    return move(other, other, 'copied')
  elseif mode == 'merge' and key_type == staged_type and key_type ~= 'string' and key_type ~= 'stream' then
    return move(other, key, 'merged')
  end
  return 'exists'
end

local results = {}
for index = 2, #KEYS, 3 do
  results[#results + 1] = publish(KEYS[index], KEYS[index + 1], KEYS[index + 2])
  redis.call('UNLINK', KEYS[index])
end
redis.call('EXPIRE', receipts, ARGV[2])
return results

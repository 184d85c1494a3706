-- Gives staged keys their final names. Returns what happened to each.
-- KEYS: the receipts, and then for each key: its staged copy, its name, and the name of its copy.
-- ARGV: the conflict mode, the receipts' TTL.
local receipts, mode = KEYS[1], ARGV[1]

local function publish(staged, key, copy)
  local kind = redis.call('TYPE', staged).ok
  local function move(to, result)
    redis.call('RENAME', staged, to)
    if to == key and kind ~= 'string' and kind ~= 'hash' then
      redis.call('SADD', receipts, key)
    end
    return result
  end
  local exists = redis.call('EXISTS', key) == 1
  local has_receipt = redis.call('SISMEMBER', receipts, key) == 1
  if kind == 'none' then
    return 'gone'
  elseif mode == 'replace' then
    return move(key, exists and 'replaced' or 'added')
  elseif not (exists or has_receipt) then
    return move(key, 'added')
  elseif mode == 'keep' then
    return has_receipt and 'repeated' or 'exists'
  elseif redis.call('EXISTS', copy) == 0 then
    return move(copy, 'copied')
  end
  return 'taken'
end

local results = {}
for index = 2, #KEYS, 3 do
  results[#results + 1] = publish(KEYS[index], KEYS[index + 1], KEYS[index + 2])
  redis.call('UNLINK', KEYS[index])
end
redis.call('EXPIRE', receipts, ARGV[2])
return results

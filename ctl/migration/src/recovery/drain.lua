-- Moves some elements from KEYS[1] into KEYS[2], without changing any that it has. Returns 1 if more
-- remain, and 2 if KEYS[2] has another type. A moved element leaves KEYS[1], so no run adds it twice.
local from, to = KEYS[1], KEYS[2]
local from_type, to_type = redis.call('TYPE', from).ok, redis.call('TYPE', to).ok
if from_type == 'none' then
  return 0
elseif to_type == 'none' then
  redis.call('RENAME', from, to)
  return 0
elseif to_type ~= from_type then
  return 2
end

-- Each function moves one element, and returns its size.
local move = {}
function move.list()
  return #redis.call('LMOVE', from, to, 'RIGHT', 'LEFT')
end
function move.set()
  local member = redis.call('SRANDMEMBER', from)
  redis.call('SMOVE', from, to, member)
  return #member
end
function move.zset()
  local first = redis.call('ZRANGE', from, 0, 0, 'WITHSCORES')
  redis.call('ZADD', to, 'NX', first[2], first[1])
  redis.call('ZREM', from, first[1])
  return #first[1]
end
function move.hash()
  local field = redis.call('HRANDFIELD', from)
  local value = redis.call('HGET', from, field)
  local deadline = redis.call('HPEXPIRETIME', from, 'FIELDS', 1, field)[1]
  if redis.call('HSETNX', to, field, value) == 1 and deadline > 0 then
    redis.call('HPEXPIREAT', to, string.format('%d', deadline), 'FIELDS', 1, field)
  end
  redis.call('HDEL', from, field)
  return #field + #value
end

-- Stop early, so that other clients hardly wait.
local bytes = 0
for _ = 1, 500 do
  bytes = bytes + move[from_type]()
  if redis.call('EXISTS', from) == 0 then
    return 0
  elseif bytes > 1048576 then
    break
  end
end
return 1

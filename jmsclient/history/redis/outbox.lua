-- The relay's side of one trigger's outbox; `complete_outbox` in redis.lua adds the messages.
--
-- KEYS[1] is the set of destinations with queued messages. Each destination has these keys, named KEYS[1]:KIND:DESTINATION,
-- which never expire:
--   waiting, refused, held   sorted sets of "KEY\nENVELOPE", scored by position (the microsecond of storing)
--   index                    a sorted set of the held positions, scored by a hash of their key
--   state                    a hash: the lease's `owner` and `until`, rPOSITION for a refusal's reason, kKEY for a blocked key
--   delayed                  a sorted set of "KEY\nENVELOPE", scored by the microsecond at which the message is due
-- KEYS[1]:delayed is the set of destinations with delayed messages.
-- ARGV: the operation, the destination, and the operation's arguments.

local call = redis.call
local clock = call('TIME')
local now = tonumber(clock[1]) * 1000000 + tonumber(clock[2])

local function integer_text(number) return string.format('%.0f', number) end
local function key_of(record) return string.match(record, '^[^\n]*') end
local function queue_key(kind, destination) return KEYS[1] .. ':' .. kind .. ':' .. (destination or ARGV[2]) end

local waiting, refused, held, state = queue_key('waiting'), queue_key('refused'), queue_key('held'), queue_key('state')
local held_index = queue_key('index')
local delayed, delayed_destinations = queue_key('delayed'), KEYS[1] .. ':delayed'

local function record_at(set, position) return call('ZREVRANGEBYSCORE', set, position, position)[1] end

local function move(from, to, position, record)
  call('ZADD', to, position, record)
  call('ZREM', from, record)
end

local function hash_of(record)
  local key, hash = key_of(record), 0.0
  for index = 1, #key do hash = (hash * 131 + string.byte(key, index)) % 35184372088777 end
  return integer_text(hash)
end

-- Return whether the index covers all held messages. Older releases hold and release messages without updating the index, which
-- changes either the number of held messages or the newest held message.
local function index_is_complete()
  if call('ZCARD', held_index) ~= call('ZCARD', held) then return false end
  local newest = call('ZRANGE', held, -1, -1, 'WITHSCORES')
  if not newest[1] then return true end
  return call('ZADD', held_index, 'NX', hash_of(newest[1]), integer_text(tonumber(newest[2]))) == 0  -- ZSCORE may be forbidden
end

local function drop_if_empty()
  if call('EXISTS', waiting, refused, held) == 0 then call('SREM', KEYS[1], ARGV[2]) end
end

local operations = {}

function operations.backlog()
  local result = {}
  for index, destination in ipairs(call('SMEMBERS', KEYS[1])) do
    local function size(kind) return call('ZCARD', queue_key(kind, destination)) end
    local oldest = call('ZRANGE', queue_key('waiting', destination), 0, 0, 'WITHSCORES')[2]
    result[index] = {destination, size('waiting'), size('refused'), size('held'), now - tonumber(oldest or now)}
  end
  return result
end

-- Arguments: owner, lease in microseconds, maximum messages, maximum bytes. Returns alternating records and positions.
function operations.take()
  local lease = call('HMGET', state, 'owner', 'until')
  if lease[1] and lease[1] ~= ARGV[3] and tonumber(lease[2]) > now then return false end
  -- A server that is out of memory lets a script write only after a deletion. The relay must run, because it frees memory.
  call('HDEL', state, 'owner')
  call('HSET', state, 'owner', ARGV[3], 'until', integer_text(now + tonumber(ARGV[4])))
  local any_refused = call('EXISTS', refused) == 1
  if not index_is_complete() then call('DEL', held_index) end
  local result, taken, messages, bytes = {}, 0, tonumber(ARGV[5]), tonumber(ARGV[6])
  repeat
    local page = call('ZRANGE', waiting, taken, taken + 31, 'WITHSCORES')
    for index = 1, #page, 2 do
      local record, position = page[index], page[index + 1]
      if any_refused and call('HGET', state, 'k' .. key_of(record)) then
        move(waiting, held, position, record)
        call('ZADD', held_index, hash_of(record), integer_text(tonumber(position)))
      else
        taken = taken + 1
        result[2 * taken - 1], result[2 * taken] = record, position
      end
      messages, bytes = messages - 1, bytes - #record
      if messages <= 0 or bytes <= 0 then return result end
    end
  until #page == 0
  return result
end

-- Argument: the microseconds for which an expired lease still counts. Returns 1 or 0.
function operations.is_taken()
  return tonumber(call('HGET', state, 'until') or 0) + tonumber(ARGV[3]) > now and 1 or 0
end

-- Arguments: maximum messages, maximum bytes. Returns alternating records and positions.
function operations.peek()
  local result, bytes = {}, tonumber(ARGV[4])
  for rank = 0, tonumber(ARGV[3]) - 1 do
    local entry = call('ZRANGE', waiting, rank, rank, 'WITHSCORES')
    if not entry[1] or bytes <= 0 then break end
    result[2 * rank + 1], result[2 * rank + 2], bytes = entry[1], entry[2], bytes - #entry[1]
  end
  return result
end

-- Arguments: owner, the number of sent ranges, their first and last positions, then refused positions and their reasons.
function operations.settle()
  if call('HGET', state, 'owner') == ARGV[3] then call('HDEL', state, 'owner', 'until') end
  local ranges_end = 4 + 2 * tonumber(ARGV[4])
  for index = 5, ranges_end, 2 do call('ZREMRANGEBYSCORE', waiting, ARGV[index], ARGV[index + 1]) end
  for index = ranges_end + 1, #ARGV, 2 do
    local position = ARGV[index]
    local record = record_at(waiting, position)
    if record then
      call('HSET', state, 'r' .. position, ARGV[index + 1])
      if key_of(record) ~= '' then call('HSET', state, 'k' .. key_of(record), position) end
      move(waiting, refused, position, record)
    end
  end
  drop_if_empty()
end

-- Argument: the maximum number of messages.
function operations.refused()
  local result, page = {}, call('ZRANGE', refused, 0, tonumber(ARGV[3]) - 1, 'WITHSCORES')
  for index = 1, #page, 2 do
    local position = integer_text(tonumber(page[index + 1]))
    result[#result + 1] = {page[index], position, call('HGET', state, 'r' .. position) or ''}
  end
  return result
end

-- Requeue the held messages that have the key of `record`, and possibly others. `take` holds them again if still blocked.
local function release(record)
  if index_is_complete() and call('EXISTS', refused) == 1 then
    for _, position in ipairs(call('ZREVRANGEBYSCORE', held_index, hash_of(record), hash_of(record))) do
      local successor = record_at(held, position)
      if successor then move(held, waiting, position, successor) end
      call('ZREM', held_index, position)
    end
  else
    local page = call('ZRANGE', held, 0, -1, 'WITHSCORES')
    for index = 1, #page, 2 do move(held, waiting, page[index + 1], page[index]) end
    call('DEL', held_index)
  end
end

-- Arguments: the position, and 1 to retry the message or 0 to delete it.
function operations.resolve()
  local record = record_at(refused, ARGV[3])
  if not record then return end
  call('HDEL', state, 'r' .. ARGV[3], 'k' .. key_of(record))
  if ARGV[4] == '1' then call('ZADD', waiting, ARGV[3], record) end
  call('ZREM', refused, record)
  release(record)
  drop_if_empty()
  return 1
end

-- Returns alternating records and positions.
function operations.held() return call('ZRANGE', held, 0, -1, 'WITHSCORES') end

local function rewrite_at(position, envelope)
  for _, set in ipairs({refused, held}) do
    local record = record_at(set, position)
    if record and call('ZADD', set, 'NX', position, key_of(record) .. '\n' .. envelope) == 1 then call('ZREM', set, record) end
  end
end

-- Each argument has "POSITION LENGTH ENVELOPE" for one or more messages.
function operations.rewrite()
  for index = 3, #ARGV do
    local packed, offset = ARGV[index], 1
    while offset <= #packed do
      local position, length, start = string.match(packed, '^(%d+) (%d+) ()', offset)
      offset = start + tonumber(length)
      rewrite_at(position, string.sub(packed, start, offset - 1))
    end
  end
end

-- Arguments: positions. Returns the number of messages deleted.
function operations.delete_held()
  local deleted = 0
  for index = 3, #ARGV do
    deleted = deleted + call('ZREMRANGEBYSCORE', held, ARGV[index], ARGV[index])
    call('ZREM', held_index, ARGV[index])
  end
  return deleted
end

-- Arguments: the latest due time to search, a text, and the page size. Returns the first argument for the next page (empty after
-- the last), and the records that contain the text. Pages end between due times, because ranks shift while messages come and go.
function operations.find_delayed()
  local last = call('ZREVRANGEBYSCORE', delayed, ARGV[3], '-inf', 'WITHSCORES', 'LIMIT', ARGV[5], 1)[2]
  local result = {last and '(' .. last or ''}
  for _, record in ipairs(call('ZREVRANGEBYSCORE', delayed, ARGV[3], last or '-inf')) do
    if string.find(record, ARGV[4], 1, true) then result[#result + 1] = record end
  end
  return result
end

-- Argument: a record. Returns 1 if it was still delayed.
function operations.cancel()
  local deleted = call('ZREM', delayed, ARGV[3])
  if call('EXISTS', delayed) == 0 then call('SREM', delayed_destinations, ARGV[2]) end
  return deleted
end

function operations.count_delayed()
  local result = {}
  for _, destination in ipairs(call('SMEMBERS', delayed_destinations)) do
    local set = queue_key('delayed', destination)
    local due = call('ZRANGE', set, 0, 0, 'WITHSCORES')[2]
    if due then result[#result + 1] = {destination, call('ZCARD', set), due} end
  end
  return result
end

-- Argument: the maximum number of messages. Returns alternating records and due times.
function operations.delayed() return call('ZRANGE', delayed, 0, tonumber(ARGV[3]) - 1, 'WITHSCORES') end

-- Arguments: the caller's time in microseconds, maximum messages, maximum bytes. Returns the number of messages released.
function operations.release_due()
  call('ZREM', delayed, '')  -- deletes nothing, but lets the script write on a server that is out of memory (see `take`)
  local position = math.max(now, tonumber(call('ZRANGE', waiting, -1, -1, 'WITHSCORES')[2] or 0))
  local released, bytes = 0, tonumber(ARGV[5])
  while released < tonumber(ARGV[4]) and bytes > 0 do
    local first = call('ZRANGE', delayed, 0, 0, 'WITHSCORES')
    if not first[1] or tonumber(first[2]) > tonumber(ARGV[3]) then break end
    if released == 0 then call('SADD', KEYS[1], ARGV[2]) end
    released, bytes = released + 1, bytes - #first[1]
    move(delayed, waiting, integer_text(position + released), first[1])
  end
  if call('EXISTS', delayed) == 0 then call('SREM', delayed_destinations, ARGV[2]) end
  return released
end

return operations[ARGV[1]]()

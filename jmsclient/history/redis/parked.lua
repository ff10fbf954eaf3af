-- Reads a trigger's index of parked messages, KEYS[1], and changes nothing. redis.lua describes the index and the entries.
--
-- ARGV
--   1     'undecided' or 'decided' for a part of the index, or 'abandoned' for the abandoned runs among the decided messages,
--         or 'keys' for the entries KEYS[2] and following
--   2     the number of members to examine
--   3, 4  the time, and the entry's key or '', after which to start
--   5     the size up to which an envelope is returned, or 0 to read no envelopes
--   then  the fields to read from each member's entry
--
-- The result is the server's time, a list of each member's key, score and fields, and the size of the undecided part.
-- ZCOUNT, ZREVRANGE and HSTRLEN are avoided, because the documented ACL lacks them.

local call, index, part, limit, time, after = redis.call, KEYS[1], ARGV[1], tonumber(ARGV[2]), tonumber(ARGV[3]), ARGV[4]
local clock = call('TIME')
local now = string.format('%.0f', clock[1] * 1000000 + clock[2])

-- Compare as the sorted set does. Lua's operator would follow the server's locale.
local function compare(a, b)
  for i = 1, math.min(#a, #b) do
    local difference = string.byte(a, i) - string.byte(b, i)
    if difference ~= 0 then return difference end
  end
  return #a - #b
end

local size = call('ZCARD', index)

-- Return the number of members with a lower score, and of those with this score whose key `is_before`.
local function rank(score, is_before)
  local low, high = 0, size
  while low < high do
    local middle = math.floor((low + high) / 2)
    local member = call('ZRANGE', index, middle, middle, 'WITHSCORES')
    local found = tonumber(member[2])
    if found < score or (found == score and is_before(member[1])) then low = middle + 1 else high = middle end
  end
  return low
end

local function never() return false end

local function range(first, last)
  return first <= last and call('ZRANGE', index, first, last, 'WITHSCORES') or {}
end

local members = {}

-- Only reading an envelope shows its size, and the server answers nobody meanwhile. So stop reading them after too many bytes.
local ENVELOPE, NO_FIELD, MAX_READ_BYTES = 7, '', 16 * 1024 * 1024
local names, small_size, read_bytes = {unpack(ARGV, 6)}, tonumber(ARGV[5]), 0
if small_size == 0 then names[ENVELOPE] = NO_FIELD end

local function add_member(key, score)
  local fields = redis.pcall('HMGET', key, unpack(names))
  if fields[ENVELOPE] then
    read_bytes = read_bytes + #fields[ENVELOPE]
    if #fields[ENVELOPE] > small_size then fields[ENVELOPE] = false end
    if read_bytes > MAX_READ_BYTES then names[ENVELOPE] = NO_FIELD end
  end
  members[#members + 1] = {key, score, not fields.err and fields}
end

if part == 'keys' then
  for i = 2, #KEYS do add_member(KEYS[i], '0') end
elseif part == 'undecided' then
  local first = rank(time, function(key) return compare(key, after) <= 0 end)
  local found = range(first, first + limit - 1)
  for i = 1, #found, 2 do add_member(found[i], found[i + 1]) end
else
  -- The scores of decided messages are negated, so their part is read backwards. It ends at the join sets that are not due yet.
  local last = rank(-time, function(key) return after == '' or compare(key, after) < 0 end) - 1
  local found = range(math.max(last - limit + 1, rank(-tonumber(now), never)), last)
  for i = #found - 1, 1, -2 do
    local entry = part == 'abandoned' and redis.pcall('HMGET', found[i], 's', 'l')
    if not entry or (entry[1] == 'processing' and (tonumber(entry[2]) or 0) <= tonumber(now)) then
      add_member(found[i], found[i + 1])
    end
  end
end
return {now, members, size - rank(0, never)}

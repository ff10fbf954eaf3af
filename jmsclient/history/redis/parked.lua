-- Reads a trigger's index of parked messages, KEYS[1], and changes nothing. redis.lua describes the index and the entries.
--
-- ARGV
--   1     'undecided' or 'decided' for a part of the index, or 'abandoned' for the abandoned runs among the decided messages
--   2     the number of members to examine
--   3, 4  the time, and the entry's key or '', after which to start
--
-- The result is the server's time, and a list of each member and its score.

local call, index, part, limit, after = redis.call, KEYS[1], ARGV[1], tonumber(ARGV[2]), ARGV[4]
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

-- The scores of decided messages are negated, so their part is read backwards.
local range, direction, score, low, high = 'ZRANGE', 1, ARGV[3], nil, nil
if part == 'undecided' then
  low, high = call('ZCOUNT', index, '-inf', '(' .. score), call('ZCOUNT', index, '-inf', score)
else
  range, direction, score = 'ZREVRANGE', -1, '-' .. score
  low, high = call('ZCOUNT', index, '(' .. score, '+inf'), call('ZCOUNT', index, score, '+inf')
end

-- Search among the members with the same score, because the one to start after may have left the index.
while low < high and after ~= '' do
  local middle = math.floor((low + high) / 2)
  if direction * compare(call(range, index, middle, middle)[1], after) > 0 then high = middle else low = middle + 1 end
end

local last = low + limit - 1
if part ~= 'undecided' then  -- leave out the join sets that still wait for members
  last = math.min(last, call('ZCOUNT', index, '-' .. now, '+inf') - 1)
end
local members = last >= low and call(range, index, low, last, 'WITHSCORES') or {}
if part ~= 'abandoned' then return {now, members} end

local abandoned = {}
for i = 1, #members, 2 do
  local entry = redis.pcall('HMGET', members[i], 's', 'l')
  if entry[1] == 'processing' and (tonumber(entry[2]) or 0) <= tonumber(now) then
    abandoned[#abandoned + 1] = members[i]
    abandoned[#abandoned + 1] = members[i + 1]
  end
end
return {now, abandoned}

-- Begins, reads or ends the hold of one trigger (TR-53.3). This file follows mark.lua, which describes the mark and ARGV 1 to 7.
--
-- ARGV
--   8   the trigger's field in the mark
--   9   the generation that the trigger knew before, or ''
--   10  the trigger's history_ttl in milliseconds
--   11  1 if an operator resumes the trigger, otherwise 0
--
-- Result: {the header, 1 if the trigger is held}

local FIELD, KNOWN_ORIGIN, TTL = ARGV[8], string.match(ARGV[9], '^%d*'), tonumber(ARGV[10]) * 1000

local was_emptied = KNOWN_ORIGIN ~= '' and KNOWN_ORIGIN ~= origin
if was_emptied and not emptied_at then
  emptied_at = NOW
  call('HSET', KEYS[2], 'e', NOW)
end

-- A trigger that first runs more than its history_ttl later would have forgotten the lost entries anyway.
local stored = call('HGET', KEYS[2], FIELD)
local state = stored or ((was_emptied or (emptied_at and now < tonumber(emptied_at) + TTL)) and 'held')
if state and ARGV[11] == '1' then state = 'resumed' end
if state and state ~= stored then call('HSET', KEYS[2], FIELD, state) end

header[6] = generation()
return {header, state == 'held' and 1 or 0}

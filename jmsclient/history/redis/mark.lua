-- Checks the loss mark, KEYS[2] (TR-53). This file precedes redis.lua, which describes the arguments. Idle workers run it alone.
--
-- Fields of the mark, a hash that never expires. Times are in microseconds on the server's clock.
--   r   the server's run id, or '' if it is unknown
--   l   the time of the last data loss, or 0 after `history trust`; claims are cautious for their history_ttl after it
--   a   equal to l if the history is known to have existed before that time; otherwise it may just be new
--   t   the time of the last `history trust`
--   o   the mark's origin: the time at which it got this field, which therefore changes only if the server is emptied
--   e   the time at which a running trigger found that the origin had changed
--   hT  'held' or 'resumed', for the trigger T after that time (hold.lua)
--   p   a placeholder that is rewritten before the wait for a replica
--   wN  a write stamp: the time of the latest write by the processes that chose the number N
-- Replication keeps the order of writes. So a server that has a process's latest stamp has all its entries, unless they expired,
-- were evicted or were deleted on purpose. The remaining fields matter only if replicas confirm writes:
--   c   the time of the last call that was sent for confirmation by replicas
--   u   the time of the last call without confirmation by replicas
--   n   the highest number of replicas seen
--   k   the replication id, while all replicas confirm

local call = redis.call
local clock = call('TIME')
local now = tonumber(clock[1]) * 1000000 + tonumber(clock[2])

local function integer_text(number) return string.format('%.0f', number) end

local NOW = integer_text(now)
local RUN_ID, STAMP_FIELD, KNOWN_STAMP, KNOWN_LOSS = ARGV[2], ARGV[5], tonumber(ARGV[6]), ARGV[7]

local CONFIRMING_REPLICAS = tonumber(ARGV[3]) - 1
local MAX_FAILOVER_TIME = 300 * 1000000

local function info(section)
  local output = redis.pcall('INFO', section)
  return type(output) == 'string' and output or ''
end

-- Return whether this server has every confirmed write of the master that wrote the mark. It must have been promoted from that
-- master's replication stream, and have been running when the mark was last written. Otherwise it may have loaded an old snapshot.
local function has_confirmed_writes(replication_id)
  if not replication_id or replication_id ~= string.match(info('replication'), 'master_replid2:(%x+)') then return false end
  local times = call('HMGET', KEYS[2], 'c', 'u')
  local written, unconfirmed = tonumber(times[1] or 0), tonumber(times[2] or 0)
  local started = (tonumber(clock[1]) - tonumber(string.match(info('server'), 'uptime_in_seconds:(%d+)') or 0) + 1) * 1000000
  return written >= started and written - unconfirmed > MAX_FAILOVER_TIME
end

-- A proxy may keep a connection open in a failover. RUN_ID, which the client read when it connected, is then out of date.
local function is_own_run_id(id) return id == string.match(info('server'), 'run_id:(%x+)') end

-- A server may have lost entries if it has no mark, the mark of another run, or an older stamp than the caller has received.
local mark = call('HMGET', KEYS[2], 'r', 'l', 'k', 'n', 't', 'a', STAMP_FIELD, 'o', 'e')
local loss, stamp = mark[2], tonumber(mark[7] or 0)
local lost_at = tonumber(loss or '')
local is_other_run = lost_at and mark[1] ~= RUN_ID and RUN_ID ~= '' and mark[1] ~= '' and not is_own_run_id(mark[1])
if is_other_run and has_confirmed_writes(mark[3]) then
  call('HSET', KEYS[2], 'r', RUN_ID)
  is_other_run = false
end
-- The writes before a recorded loss or a `history trust` are already accounted for.
local accounted_until = math.max(lost_at or 0, tonumber(mark[5] or 0))
local lacks_write = stamp < KNOWN_STAMP and accounted_until <= KNOWN_STAMP
local mark_change = (not lost_at and 1) or ((is_other_run or lacks_write) and 2) or 0
if mark_change > 0 then
  local is_current = is_other_run or KNOWN_LOSS == '' or is_own_run_id(RUN_ID)
  call('HSET', KEYS[2], 'r', is_current and RUN_ID or '', 'l', NOW)
  loss, lost_at = NOW, now
elseif mark[1] == '' and RUN_ID ~= '' and (KNOWN_LOSS == '' or KNOWN_LOSS == loss) then
  redis.pcall('HSET', KEYS[2], 'r', RUN_ID)  -- a full server refuses such writes, which must not fail the call
end
local is_alarm = mark[6] == loss
if not is_alarm and loss ~= '0' and (mark_change == 2 or (KNOWN_LOSS ~= '' and KNOWN_LOSS ~= loss)) then
  redis.pcall('HSET', KEYS[2], 'a', loss)
  is_alarm = true
end
if stamp < KNOWN_STAMP then  -- restore the stamp, because the `history trust` of older releases does not set t
  stamp = KNOWN_STAMP
  redis.pcall('HSET', KEYS[2], STAMP_FIELD, ARGV[6])
end
local origin, emptied_at = mark[8], mark[9]
if not origin then origin = type(redis.pcall('HSET', KEYS[2], 'o', NOW)) == 'number' and NOW or '' end

-- Return a text that changes when the server is emptied, and again when a trigger finds that out.
local function generation() return emptied_at and origin .. ' emptied' or origin end

local header = {NOW, mark_change, loss, is_alarm and 1 or 0, 0, generation()}

local function stamp_write()
  local time = math.max(now, stamp + 1, accounted_until)
  if type(redis.pcall('HSET', KEYS[2], STAMP_FIELD, time == now and NOW or integer_text(time))) == 'number' then header[5] = time end
end

-- A confirmed call always writes, so that the following WAIT also covers the entries that the call only read.
if CONFIRMING_REPLICAS > 0 then
  local replication = info('replication')
  local replicas = math.max(tonumber(mark[4] or 0), tonumber(string.match(replication, 'connected_slaves:(%d+)') or 0))
  local id = replicas <= CONFIRMING_REPLICAS and string.match(replication, 'master_replid:(%x+)')
  call('HSET', KEYS[2], 'c', NOW, 'n', replicas, 'k', id or '')
elseif #KEYS > 2 and (CONFIRMING_REPLICAS == 0 or mark[3]) then
  call('HSET', KEYS[2], 'u', NOW)
end

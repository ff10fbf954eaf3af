-- Acknowledges and deletes an entry in one step. A full Redis runs this script, whereas it refuses every command after MULTI.
local stream, group, id = KEYS[1], ARGV[1], ARGV[2]
redis.call('XACK', stream, group, id)
redis.call('XDEL', stream, id)

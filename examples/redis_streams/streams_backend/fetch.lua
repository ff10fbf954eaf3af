-- Gives a consumer the next entries of a stream, returned ones first. The result has {id, fields, delivery count} for each.
local stream, group, consumer, count = KEYS[1], ARGV[1], ARGV[2], tonumber(ARGV[3])
local result = {}

-- The consumer "returned" owns the entries that await redelivery. It inherits those of the consumers that have died.
for _, info in ipairs(redis.call('XINFO', 'CONSUMERS', stream, group)) do
    local name, pending = info[2], info[4]
    if name ~= 'returned' and redis.call('PUBSUB', 'NUMSUB', name)[2] == 0 then
        for _, held in ipairs(redis.call('XPENDING', stream, group, '-', '+', pending, name)) do
            redis.call('XCLAIM', stream, group, 'returned', 0, held[1], 'JUSTID')
        end
        redis.call('XGROUP', 'DELCONSUMER', stream, group, name)
    end
end

for _, held in ipairs(redis.call('XPENDING', stream, group, '-', '+', count, 'returned')) do
    for _, entry in ipairs(redis.call('XCLAIM', stream, group, consumer, 0, held[1])) do
        table.insert(result, {entry[1], entry[2], held[4] + 1})
    end
end

local new = #result < count and redis.call('XREADGROUP', 'GROUP', group, consumer, 'COUNT', count - #result, 'STREAMS', stream, '>')
for _, entry in ipairs(new and new[1][2] or {}) do
    table.insert(result, {entry[1], entry[2], 1})
end
return result

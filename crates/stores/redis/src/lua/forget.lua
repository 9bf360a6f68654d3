-- Deletes the log entries of commits, and keeps their outcomes without the write sets. Returns the number of deleted
-- log entries. Skips an id that has another outcome: a server that had lost the commit may have a new outcome for the id.
--
-- A server with full memory lets a script continue if the script's first write is a deletion.
--
-- KEYS: outcomes, log.
-- ARGV: for each commit its id, the outcome without the write set, and the version's name as the stored outcome contains it.
local ids, gone, remains = {}, {}, {}
for i = 1, #ARGV, 3 do
    ids[#ids + 1] = ARGV[i]
end
for i, found in ipairs(redis.call('HMGET', KEYS[1], unpack(ids))) do
    if not found or string.find(found, ARGV[3 * i], 1, true) then
        gone[#gone + 1] = ids[i]
        if found then
            remains[#remains + 1], remains[#remains + 2] = ids[i], ARGV[3 * i - 1]
        end
    end
end
if #gone == 0 then
    return 0
end
local count = redis.call('ZREM', KEYS[2], unpack(gone))
if #remains > 0 then
    redis.call('HSET', KEYS[1], unpack(remains))
end
return count

-- Deletes outcomes that have not changed since the sweep read them. Another process may have deleted an
-- outcome since, and the id may have a new one. Returns the number of deleted outcomes.
--
-- KEYS: outcomes, late.
-- ARGV: the timestamp (20 digits) below which commits are refused from now on; then ids, each followed by its
-- outcome.
if (redis.call('MGET', KEYS[2])[1] or '') < ARGV[1] then
    -- A server with full memory lets a script continue if the script's first write is a deletion. No id is
    -- empty.
    redis.call('HDEL', KEYS[1], '')
    redis.call('SET', KEYS[2], ARGV[1])
end
local gone = 0
for i = 2, #ARGV, 2 do
    if redis.call('HGET', KEYS[1], ARGV[i]) == ARGV[i + 1] then
        gone = gone + redis.call('HDEL', KEYS[1], ARGV[i])
    end
end
return gone

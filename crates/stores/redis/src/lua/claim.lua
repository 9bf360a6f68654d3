-- Replaces the claims on a key, unless they have changed since they were read. Returns 1 and an empty text if the
-- script has replaced them. Otherwise returns 0 and the claims as they are.
--
-- The sorted set has all keys with claims. Its entry comes first and goes last, because Redis does not undo the
-- writes of a script that fails.
--
-- KEYS: claims, all keys.
-- ARGV: the key, the claims that were read, the new claims, 1 if a first claim passes in full memory. An empty text stands for no entry.
local found = redis.call('HGET', KEYS[1], ARGV[1]) or ''
if found ~= ARGV[2] then
    return {0, found}
end
if ARGV[3] == '' then
    redis.call('HDEL', KEYS[1], ARGV[1])
    redis.call('ZREM', KEYS[2], ARGV[1])
    return {1, ''}
end
if found ~= '' or ARGV[4] == '1' then
    -- A sweep must go on in full memory, where a script may continue if its first write is a deletion. No key is empty.
    redis.call('HDEL', KEYS[1], '')
end
if found == '' then
    redis.call('ZADD', KEYS[2], 0, ARGV[1])
end
redis.call('HSET', KEYS[1], ARGV[1], ARGV[3])
return {1, ''}

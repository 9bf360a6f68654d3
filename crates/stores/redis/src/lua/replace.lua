-- Replaces the value of a field, unless the field has changed meanwhile. Returns the number of replaced
-- values.
--
-- A server with full memory lets a script continue if the script's first write is a deletion. No field is
-- empty.
--
-- KEYS: a hash.
-- ARGV: field, the value that it must have (empty: none), the new value.
if (redis.call('HGET', KEYS[1], ARGV[1]) or '') ~= ARGV[2] then
    return 0
end
redis.call('HDEL', KEYS[1], '')
redis.call('HSET', KEYS[1], ARGV[1], ARGV[3])
return 1

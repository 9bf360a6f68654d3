-- Deletes versions together with their members in the sorted set of all versions, and notes up to when newer versions have
-- superseded them. Returns the number of values that existed.
--
-- A value must never stay without its member: the collector would overlook it, and delete the deletion that hides it.
-- A server with full memory lets a script continue if the script's first write is a deletion.
--
-- KEYS: the sorted set, the time up to which versions were collected; then the versions, at least one.
-- ARGV: the new time (20 digits); then the members.
redis.call('ZREM', KEYS[1], unpack(ARGV, 2))
local known = redis.call('MGET', KEYS[2])[1]
if not known or known < ARGV[1] then
    redis.call('SET', KEYS[2], ARGV[1])
end
return redis.call('UNLINK', unpack(KEYS, 3))

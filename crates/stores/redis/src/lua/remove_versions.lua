-- Removes versions from the sorted set of all versions, and notes up to when newer versions have superseded them.
--
-- A server with full memory lets a script continue if the script's first write is a deletion.
--
-- KEYS: the sorted set, the time up to which versions were collected.
-- ARGV: the new time (20 digits); then the members, at least one.
local removed = redis.call('ZREM', KEYS[1], unpack(ARGV, 2))
local known = redis.call('MGET', KEYS[2])[1]
if not known or known < ARGV[1] then
    redis.call('SET', KEYS[2], ARGV[1])
end
return removed

-- Forgets keys without a value, unless their latest versions have changed meanwhile. Returns the number of
-- forgotten keys.
--
-- The name of such a key leaves the floors, too: the floor of all keys stands in for its floor.
--
-- KEYS: latest versions; on a single server also all keys, and floors; in a cluster also the counter that `heads.lua` checks.
-- ARGV: keys, each followed by its latest version.
local gone, floored, highest = 0, {}, ''
for i = 1, #ARGV, 2 do
    if redis.call('HGET', KEYS[1], ARGV[i]) == ARGV[i + 1] then
        gone = gone + redis.call('HDEL', KEYS[1], ARGV[i])
        if KEYS[3] then
            redis.call('ZREM', KEYS[2], ARGV[i])
        end
        local floor = KEYS[3] and redis.call('HGET', KEYS[3], ARGV[i])
        if floor then
            floored[#floored + 1], highest = ARGV[i], later(highest, floor)
        end
    end
end
if gone > 0 and #KEYS == 2 then
    redis.call('INCR', KEYS[2])
end
if #floored > 0 then
    local known = read_floors(KEYS[3])
    known.all = later(known.all, highest)
    write_floors(KEYS[3], known)
    redis.call('HDEL', KEYS[3], unpack(floored))
end
return gone

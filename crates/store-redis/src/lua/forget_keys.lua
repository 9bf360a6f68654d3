-- Forgets keys without a value, unless their latest versions have changed meanwhile. Returns the number of
-- forgotten keys.
--
-- KEYS: latest versions; on a single server also all keys.
-- ARGV: keys, each followed by its latest version.
local gone = 0
for i = 1, #ARGV, 2 do
    if redis.call('HGET', KEYS[1], ARGV[i]) == ARGV[i + 1] then
        gone = gone + redis.call('HDEL', KEYS[1], ARGV[i])
        if KEYS[2] then
            redis.call('ZREM', KEYS[2], ARGV[i])
        end
    end
end
return gone

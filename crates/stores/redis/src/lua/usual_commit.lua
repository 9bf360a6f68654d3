-- Decides a commit if nothing speaks against it. All other commits go on to `commit.lua`, which names KEYS and ARGV.
--
-- Each call of a script creates all functions in front of its `return`. So the rare ones follow behind this file.
if not redis.call('HGET', KEYS[1], ARGV[1]) then
    local late, bounds = redis.call('MGET', KEYS[4])[1], redis.call('HGET', KEYS[5], '')
    if (not late or ARGV[3] >= late) and (not bounds or ARGV[3] > string.sub(bounds, 21)) then
        return (decide(6))
    end
end

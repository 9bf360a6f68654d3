-- Decides a commit. If its id has an outcome already, returns that outcome.
--
-- KEYS: outcomes, log, sequence, late, floors; then the versions.
-- ARGV: id, outcome, timestamp of the commit, current time in microseconds.
local found = redis.call('HGET', KEYS[1], ARGV[1])
if found then
    return found
end
if is_late(KEYS[4], ARGV[3]) then
    return redis.error_reply('TOOLATE the outcome of the id may be forgotten')
end
local floor = floor_above(KEYS[5], redis.call('HGET', KEYS[5], ''), ARGV[3], ARGV[2])
if floor then
    return redis.error_reply('STALE ' .. floor)
end
return (decide(6))

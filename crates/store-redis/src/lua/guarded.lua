-- Decides a commit, if the keys on which it relies have no newer versions. If its id has an outcome already, returns that
-- outcome.
--
-- The latest versions must include all commits. So the script first reads the end of the log, as a listing does.
--
-- KEYS: outcomes, log, sequence, late, floors, latest versions, all keys, the number of the last indexed log entry, the
-- common beginning of the keys of all versions; then the versions that must exist.
-- ARGV: id, outcome, timestamp of the commit, current time in microseconds, most steps of indexing, most floors, the
-- number of checked ranges; then the two bounds of each range in the form of `ZRANGEBYLEX`; then the checked keys, each
-- followed by the version that was read. The version is empty if none was found.
local found = redis.call('HGET', KEYS[1], ARGV[1])
if found then
    return found
end
if is_late(KEYS[4], ARGV[3]) then
    return redis.error_reply('TOOLATE the outcome of the id may be forgotten')
end
if index_log(KEYS[1], KEYS[2], KEYS[6], KEYS[7], KEYS[8], KEYS[9], ARGV[5]) then
    return redis.error_reply('BEHIND the keys of many new commits are not indexed yet')
end
local floor = floor_above(KEYS[5], ARGV[3], ARGV[2])
if floor then
    return redis.error_reply('STALE ' .. floor)
end
local first_key = 8 + 2 * ARGV[7]
local checked, is_checked, bounds = {}, {}, {}
for i = first_key, #ARGV, 2 do
    local latest, read = redis.call('HGET', KEYS[6], ARGV[i]), ARGV[i + 1]
    if latest and (string.sub(read, 1, 20) < string.sub(latest, 1, 20) or is_older_writer(read, latest)) then
        return redis.error_reply('CONFLICT a key has a newer version')
    end
    checked[#checked + 1], is_checked[ARGV[i]] = ARGV[i], true
end
for i = 8, first_key - 1, 2 do
    if has_new_key(KEYS[1], KEYS[6], KEYS[7], ARGV[i], ARGV[i + 1], is_checked, ARGV[3]) then
        return redis.error_reply('CONFLICT a range has a new key')
    end
    bounds[i - 7], bounds[i - 6] = ARGV[i], ARGV[i + 1]
end
raise_floors(KEYS[5], ARGV[3], checked, bounds, tonumber(ARGV[6]))
if #KEYS > 9 then
    return decide(10)
end
-- A commit without keys gets no log entry.
redis.call('HSETNX', KEYS[1], ARGV[1], ARGV[2])
return ARGV[1]

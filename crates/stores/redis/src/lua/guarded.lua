-- Decides a commit, if the keys on which it relies have exactly the versions that it has read. If its id has an outcome
-- already, returns that outcome.
--
-- The latest versions must include all commits. So the script first reads the end of the log, as a listing does.
--
-- KEYS: outcomes, log, sequence, late, floors, latest versions, all keys, the number of the last indexed log entry, the
-- common beginning of the keys of all versions; then the versions.
-- ARGV: id, outcome, timestamp of the commit, current time in microseconds, most steps of indexing, most floors, the
-- log entry up to which the caller has checked the ranges or an empty text, the version of the commit, the number of
-- written keys that follow, the number of checked ranges, the sum of 1 if a read version may still arrive and of 2 if the
-- commit must be above the latest versions of its keys, the number of the last checked keys that need no floor; then the
-- written keys of a small commit; then the two bounds of
-- each range in the form of `ZRANGEBYLEX`; then the checked keys, each followed by the version that was read. The version is
-- empty if none was found.
local found = redis.call('HGET', KEYS[1], ARGV[1])
if found then
    return found
end
if is_late(KEYS[4], ARGV[3]) then
    return redis.error_reply('TOOLATE the outcome of the id may be forgotten')
end
if values[1] then
    -- Indexing lets a script go on although the memory is full. This write changes no value of a commit, and is refused then.
    redis.call('SET', KEYS[10], values[1], 'XX')
end
if index_log(KEYS[1], KEYS[2], KEYS[6], KEYS[7], KEYS[8], KEYS[9], ARGV[5]) then
    return redis.error_reply('BEHIND the keys of many new commits are not indexed yet')
end
local bounds = redis.call('HGET', KEYS[5], '')
local floor = floor_above(KEYS[5], bounds, ARGV[3], ARGV[2])
local may_arrive, is_latest = ARGV[11] % 2 == 1, tonumber(ARGV[11]) >= 2
local first_range = 13 + ARGV[9]
local written = ARGV[9] ~= '0' and {unpack(ARGV, 13, first_range - 1)}
if is_latest then
    for _, latest in ipairs(get_fields(KEYS[6], written or select(2, read_commit(ARGV[2])))) do
        local timestamp = latest and string.match(latest, '^(0%d+)/') or ''
        if latest and #timestamp ~= 20 then
            return redis.error_reply('UNWRITTEN the latest version of a written key is damaged')
        end
        floor = timestamp >= ARGV[3] and later(floor or '', timestamp) or floor
    end
end
if floor then
    return redis.error_reply('STALE ' .. floor)
end
local first_key = first_range + 2 * ARGV[10]
local checked, is_checked, ranges, refusal = {}, {}, {}, nil
for i = first_key, #ARGV, 2 do
    checked[#checked + 1], is_checked[ARGV[i]] = ARGV[i], true
end
for i, latest in ipairs(get_fields(KEYS[6], checked)) do
    local read = ARGV[first_key + 2 * i - 1]
    if (latest or '') ~= read then
        if latest and (string.sub(read, 1, 20) < string.sub(latest, 1, 20) or is_older_writer(read, latest)) then
            return redis.error_reply('CONFLICT a key has a newer version')
        elseif may_arrive then
            refusal = 'EARLY a version that was read has not arrived'
        else
            return redis.error_reply('CONFLICT a version that was read is not there')
        end
    end
end
for i = first_range, first_key - 1, 2 do
    ranges[#ranges + 1], ranges[#ranges + 2] = ARGV[i], ARGV[i + 1]
    if ARGV[7] == '' then
        refusal = refusal or check_range(KEYS[1], KEYS[6], KEYS[7], ARGV[i], ARGV[i + 1], is_checked, ARGV[3])
    end
end
if ARGV[7] ~= '' then
    refusal = refusal or check_ranges_since(KEYS[1], KEYS[2], KEYS[3], ARGV[7], ranges)
end
if refusal then
    return redis.error_reply(refusal)
end
for _ = 1, tonumber(ARGV[12]) do
    checked[#checked] = nil
end
if checked[1] or ranges[1] then
    raise_floors(KEYS[5], bounds, ARGV[3], checked, ranges, tonumber(ARGV[6]))
end
if #KEYS == 9 then
    -- A commit without keys gets no log entry.
    redis.call('HSETNX', KEYS[1], ARGV[1], ARGV[2])
    return ARGV[1]
end
local reply, number = decide(10, written)
if number and written then
    -- The commit is decided, so no error may end the script. After one, the next script indexes the commit.
    pcall(index_last, KEYS[6], KEYS[7], KEYS[8], number, ARGV[8], written)
end
return reply

-- Returns three lists: the versions of those commits that have a summary, the listed keys, and the timestamps of the latest versions
-- of the named and then the listed keys. A key without a version has none. The lists are empty if the ranges have too many keys.
--
-- KEYS: latest versions, all keys, summaries.
-- ARGV: most listed keys, the number of commits, the number of ranges; then the versions of the commits; then the two bounds of each
-- range in the form of `ZRANGEBYLEX`; then the named keys.
local most, first_range = tonumber(ARGV[1]), 4 + ARGV[2]
local first_key = first_range + 2 * ARGV[3]
local commits, listed, keys = {}, {}, {}
for i = 4, first_range - 1 do
    if redis.call('HGET', KEYS[3], ARGV[i]) then
        commits[#commits + 1] = ARGV[i]
    end
end
for i = first_key, #ARGV do
    keys[#keys + 1] = ARGV[i]
end
for i = first_range, first_key - 1, 2 do
    for _, key in ipairs(redis.call('ZRANGEBYLEX', KEYS[2], ARGV[i], ARGV[i + 1], 'LIMIT', 0, most + 1 - #listed)) do
        listed[#listed + 1], keys[#keys + 1] = key, key
    end
    if #listed > most then
        return {{}, {}, {}}
    end
end
local timestamps = get_fields(KEYS[1], keys)
for i = 1, #keys do
    timestamps[i] = timestamps[i] and string.sub(timestamps[i], 1, 20)
end
return {commits, listed, timestamps}

-- Stores the summary of a commit, or a part of its ends. Returns 1 if commits are left to index, and the call must be repeated.
--
-- KEYS: outcomes, log, latest versions, all keys, the number of the last indexed log entry, the common beginning of the keys of
-- all versions, summaries.
-- ARGV: most steps of indexing, the commit's version, its summary or an empty text; then keys, each followed by its end.
local head = ARGV[2]
if ARGV[3] ~= '' then
    -- A summary promises that the latest versions include its commit.
    if index_log(KEYS[1], KEYS[2], KEYS[3], KEYS[4], KEYS[5], KEYS[6], ARGV[1]) then
        return 1
    end
    if not has_record(KEYS[1], head) then
        return 0
    end
    redis.call('HSET', KEYS[7], head, ARGV[3])
end
-- Only the summary leads a sweep to the ends.
if ARGV[4] and redis.call('HGET', KEYS[7], head) then
    redis.call('HSET', ends_of(KEYS[7], head), unpack(ARGV, 4))
end
return 0

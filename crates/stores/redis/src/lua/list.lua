-- Lists keys in order. Returns 1 and an empty list if the keys of some commits are not in the sorted set yet. The
-- next call then adds more of them.
--
-- KEYS: outcomes, log, latest versions, all keys, the number of the last indexed log entry, the common beginning of
-- the keys of all versions.
-- ARGV: most steps of indexing; the first and the last key in the form of `ZRANGEBYLEX`, most keys; the command that
-- lists them: `ZRANGEBYLEX` or `ZREVRANGEBYLEX`.
if index_log(KEYS[1], KEYS[2], KEYS[3], KEYS[4], KEYS[5], KEYS[6], ARGV[1]) then
    return {1, {}}
end
return {0, redis.call(ARGV[5], KEYS[4], ARGV[2], ARGV[3], 'LIMIT', 0, ARGV[4])}

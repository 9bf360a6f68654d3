-- Lists keys in order, and looks the first ones up. Returns 1 and empty lists if the keys of some commits are not in the
-- sorted set yet. The next call then adds more of them.
--
-- KEYS: outcomes, log, latest versions, all keys, the number of the last indexed log entry, the common beginning of
-- the keys of all versions, summaries.
-- ARGV: most steps of indexing; the first and the last key in the form of `ZRANGEBYLEX`, most keys; the command that
-- lists them: `ZRANGEBYLEX` or `ZREVRANGEBYLEX`; most keys to look up, and most bytes of their values.
if index_log(KEYS[1], KEYS[2], KEYS[3], KEYS[4], KEYS[5], KEYS[6], ARGV[1]) then
    return {1, {}, {}}
end
local keys = redis.call(ARGV[5], KEYS[4], ARGV[2], ARGV[3], 'LIMIT', 0, ARGV[4])
local first = {unpack(keys, 1, math.min(#keys, tonumber(ARGV[6])))}
return {0, keys, first[1] and look_up(KEYS[1], KEYS[3], KEYS[6], KEYS[7] and summary_reader(KEYS[7]), first, tonumber(ARGV[7])) or {}}

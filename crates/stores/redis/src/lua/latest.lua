-- Reads the latest versions of keys. Returns 1 and an empty list if commits are left to index, or else 0 and the result
-- of `look_up`.
--
-- KEYS: outcomes, log, latest versions, all keys, the number of the last indexed log entry, the common beginning of
-- the keys of all versions; summaries, unless the caller needs whole records.
-- ARGV: most steps of indexing, or 0 to read the latest versions as they are; most bytes of values; the keys.
if ARGV[1] ~= '0' and index_log(KEYS[1], KEYS[2], KEYS[3], KEYS[4], KEYS[5], KEYS[6], ARGV[1]) then
    return {1, {}}
end
return {0, look_up(KEYS[1], KEYS[3], KEYS[6], KEYS[7] and summary_reader(KEYS[7]), {unpack(ARGV, 3)}, tonumber(ARGV[2]))}

-- Reads the latest versions of keys. Returns 1 and an empty list if commits are left to index. Otherwise the list has three
-- things for each key, and each may be missing: its latest version; the outcome of that version's id, unless an earlier
-- key has it; and the value, if it fits.
--
-- KEYS: outcomes, log, latest versions, all keys, the number of the last indexed log entry, the common beginning of
-- the keys of all versions.
-- ARGV: most steps of indexing, or 0 to read the latest versions as they are; most bytes of values; the keys.
if ARGV[1] ~= '0' and index_log(KEYS[1], KEYS[2], KEYS[3], KEYS[4], KEYS[5], KEYS[6], ARGV[1]) then
    return {1, {}}
end
local found, seen, room = {}, {}, tonumber(ARGV[2])
for i, head in ipairs(redis.call('HMGET', KEYS[3], unpack(ARGV, 3))) do
    local outcome, value = false, false
    if head then
        local id = string.match(head, '/([^.]*)') or ''
        outcome = not seen[id] and redis.call('HGET', KEYS[1], id)
        seen[id] = true
        local name = version_name(KEYS[6], ARGV[i + 2], head)
        -- A key of another type counts as missing.
        local size = redis.pcall('STRLEN', name)
        if type(size) == 'number' and size <= room then
            value, room = redis.call('MGET', name)[1], room - size
        end
    end
    found[i] = {head, outcome, value}
end
return {0, found}

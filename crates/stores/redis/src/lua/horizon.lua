-- Stores a record of the horizon, and refuses commits below its mark from now on. Returns the number of stored records.
--
-- KEYS: horizon, late.
-- ARGV: the record; its mark for commits (20 digits); 1 if the marks may fall; for the record that counts, also the record
-- that must be stored (empty: none).
local stored, may_fall = redis.call('HGET', KEYS[1], 'record') or '', ARGV[3] == '1'
if ARGV[4] then
    if stored ~= ARGV[4] then
        return 0
    end
elseif not may_fall and string.sub(stored, 1, 20) > ARGV[2] then
    -- Another process has written a later copy.
    return 0
end
-- A server with full memory lets a script continue if the script's first write is a deletion. No field is empty.
redis.call('HDEL', KEYS[1], '')
if may_fall or (redis.call('MGET', KEYS[2])[1] or '') < ARGV[2] then
    redis.call('SET', KEYS[2], ARGV[2])
end
redis.call('HSET', KEYS[1], 'record', ARGV[1])
return 1

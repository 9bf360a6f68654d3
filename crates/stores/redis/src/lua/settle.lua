-- Stores an outcome without a log entry and returns the id. If the id has an outcome already, returns that
-- outcome.
--
-- KEYS: outcomes; also late, if the outcome can come too late.
-- ARGV: id, outcome; with late also the timestamp of the commit or the id; 1 if that is for ABORTED.
local found = redis.call('HGET', KEYS[1], ARGV[1])
if found then
    return found
end
if KEYS[2] and is_late(KEYS[2], ARGV[3]) then
    return redis.error_reply('TOOLATE the outcome of the id may be forgotten')
end
if not KEYS[2] or ARGV[4] then
    -- A server with full memory lets a script continue if the script's first write is a deletion. No id is
    -- empty. The versions of an aborted commit can only be deleted once the outcome is stored, so ABORTED
    -- must get through.
    redis.call('HDEL', KEYS[1], '')
end
redis.call('HSETNX', KEYS[1], ARGV[1], ARGV[2])
return ARGV[1]

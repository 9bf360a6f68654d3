-- Stores an outcome without a log entry and returns the id. If the id has an outcome already, returns that
-- outcome.
--
-- KEYS: outcomes; also late, if the outcome can come too late; also horizon, if that is for ABORTED.
-- ARGV: id, outcome; with late also the timestamp of the commit or the id.

-- The mark for ids is lower than that for commits. But if `late` is above the record, then a sidecar before 0.5.0 has raised
-- it, and has forgotten outcomes.
local function id_is_above_horizon()
    local record = KEYS[3] and redis.call('HGET', KEYS[3], 'record')
    return record and string.sub(record, 1, 20) >= redis.call('MGET', KEYS[2])[1] and string.sub(record, 22, 41) <= ARGV[3]
end

local found = redis.call('HGET', KEYS[1], ARGV[1])
if found then
    return found
end
if KEYS[2] and is_late(KEYS[2], ARGV[3]) and not id_is_above_horizon() then
    return redis.error_reply('TOOLATE the outcome of the id may be forgotten')
end
if not KEYS[2] or KEYS[3] then
    -- A server with full memory lets a script continue if the script's first write is a deletion. No id is
    -- empty. The versions of an aborted commit can only be deleted once the outcome is stored, so ABORTED
    -- must get through.
    redis.call('HDEL', KEYS[1], '')
end
redis.call('HSETNX', KEYS[1], ARGV[1], ARGV[2])
return ARGV[1]

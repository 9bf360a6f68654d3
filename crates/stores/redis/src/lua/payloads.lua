-- A smaller payload takes less memory than the records of its delivery, so it waits for the collector as they do.
local PAYLOAD_BYTES_MIN = 1024

-- Deletes the payloads of the messages that a commit has deleted, so that memory falls while a backlog shrinks. No handler needs the
-- payload of such a message, and a node that still asks for it learns that it was collected.
--
-- The writes have the collector's order: the deletion becomes the latest version first. The member in the set of all versions
-- tells readers that the version has existed, and leads the collector to its record.
local function delete_payloads(outcome, heads, version_set, versions)
    local head, keys = read_commit(outcome)
    local is_deleted = ended_keys(outcome, keys, string.rep('0', 20))
    for _, key in ipairs(keys) do
        local old = is_deleted[key] and string.find(key, '^_aft%.messages/') and redis.call('HGET', heads, key)
        local is_superseded = old and string.sub(old, 1, 20) < string.sub(head, 1, 20)
        local name = is_superseded and version_name(versions, key, old)
        if name and redis.call('STRLEN', name) >= PAYLOAD_BYTES_MIN then
            redis.call('HSET', heads, key, head)
            redis.call('ZADD', version_set, 0, key .. member_suffix(old))
            redis.call('UNLINK', name)
        end
    end
end

-- A delayed copy of a commit writes its values again, also those that were collected since. Such a value has no
-- member in the sorted set of all versions, so it would outlast a deletion of its key, and then become the latest version.

-- Most log entries that are searched for the commit.
local UNLISTED_MAX = 50000

-- Whether the commit of `id` has been added to the sorted set of all versions. A cluster has no such set.
local function is_listed(log, last, id)
    local later = redis.call('ZRANGEBYSCORE', log, '(' .. last, '+inf', 'LIMIT', 0, UNLISTED_MAX)
    for _, one in ipairs(later) do
        if one == id then
            return false
        end
    end
    return #later < UNLISTED_MAX
end

-- Deletes such values again, if the stored outcome `found` is the commit `sent`. Repetitions are rare, so the names of
-- `names.rs` are derived here, and not sent with each commit.
local function delete_rewritten(outcomes, log, id, sent, found)
    local partition = string.sub(outcomes, 1, -#'outcomes' - 1)
    local last, collected = unpack(redis.call('MGET', partition .. 'versions-indexed', partition .. 'collected'))
    local head = last and collected and read_commit(found, true)
    if not head or head ~= read_commit(sent, true) or not is_listed(log, last, id) then
        return
    end
    local versions = string.match(partition, '^(.*){.-}:$') .. 'data/'
    local inverted = string.gsub(head, '.', function(character)
        return string.char(255 - string.byte(character))
    end)
    local _, keys = read_commit(found)
    for _, key in ipairs(keys) do
        local member = '[' .. key .. '\255' .. inverted .. '\255'
        if #redis.call('ZRANGEBYLEX', partition .. 'versions', member, member, 'LIMIT', 0, 1) == 0
            and redis.call('HGET', partition .. 'heads', key) ~= head then
            redis.call('UNLINK', version_name(versions, key, head))
        end
    end
end

-- The stored outcome of an id, or `false`. An error would say that nothing was decided, so none may get out after that.
local function find_outcome(outcomes, log, id, sent)
    local found = redis.call('HGET', outcomes, id)
    if found then
        pcall(delete_rewritten, outcomes, log, id, sent, found)
    end
    return found
end

-- The next key of a stored outcome from the position `at` on, and the position behind the key. Returns nil behind the
-- last key. The fields of a record are in the order of their tags.
local function next_key(outcome, at)
    while at <= #outcome do
        local tag, first = read_number(outcome, at)
        local number, behind = read_number(outcome, first or #outcome + 1)
        if not number or tag > 42 then
            return nil
        end
        at = tag % 8 == 2 and behind + number or behind
        if tag == 42 and at <= #outcome + 1 then
            return string.sub(outcome, behind, at - 1), at
        end
    end
end

-- Visits the keys of a stored outcome from the position `at` on, while `room` lasts. Returns the remaining room, and the
-- position at which to continue if keys may be left. `visitor` gets the version, and returns the function for each key.
local function walk_commit(outcome, at, room, visitor)
    local head = read_commit(outcome, true)
    local visit = head and visitor(head)
    while head do
        local key, behind = next_key(outcome, at)
        if not key then
            break
        end
        visit(key)
        at, room = behind, room - 1 - #key / 1024
        if room <= 0 then
            return room, at
        end
    end
    return room
end

-- Visits the keys of the commits behind the log entry whose number is in `indexed`, and moves that number on. Returns
-- whether more may be left.
--
-- The work is limited to `most` steps. Each commit and each key is a step, and large ones count as several. If the
-- steps end within a commit, the next call continues there.
local function walk_log(outcomes, log, indexed, most, visitor)
    local partial = indexed .. '-partly'
    local behind, stopped = unpack(redis.call('MGET', indexed, partial))
    -- Above 2^53, a score cannot hold every integer. No commit gets such a number.
    local entries = redis.call('ZRANGEBYSCORE', log, '(' .. (behind or '0'), '(9007199254740992', 'WITHSCORES',
        'LIMIT', '0', most)
    if #entries == 0 then
        return false
    end
    -- A server with full memory lets a script continue if the script's first write is a deletion.
    redis.call('UNLINK', partial)
    local room, done = tonumber(most), nil
    for i = 1, #entries, 2 do
        local outcome = redis.call('HGET', outcomes, entries[i]) or ''
        local entry, at = entries[i + 1] .. ' ' .. #outcome .. ' ', 9
        if stopped and string.sub(stopped, 1, #entry) == entry then
            at = tonumber(string.sub(stopped, #entry + 1)) or at
        end
        room, at = walk_commit(outcome, at, room - 1 - #outcome / 65536, visitor)
        if at then
            redis.call('SET', partial, entry .. at)
            break
        end
        done = entries[i + 1]
        if room <= 0 then
            break
        end
    end
    if done then
        redis.call('SET', indexed, done)
    end
    return room <= 0
end

-- Adds the keys of new commits to the sorted set of all keys, and raises their latest versions. Returns whether more may
-- be left.
--
-- A key without a latest version is only added if its value exists: a sweep may have forgotten the key.
local function index_log(outcomes, log, heads, keys, indexed, versions, most)
    return walk_log(outcomes, log, indexed, most, function(head)
        return function(key)
            local old = redis.call('HGET', heads, key)
            if old or redis.call('EXISTS', version_name(versions, key, head)) == 1 then
                if not old or old < string.sub(head, 1, 20) or is_older_writer(old, head) then
                    redis.call('HSET', heads, key, head)
                end
                redis.call('ZADD', keys, 0, key)
            end
        end
    end)
end

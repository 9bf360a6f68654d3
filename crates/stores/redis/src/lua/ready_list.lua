-- One ready list. The module `ready` of the crate aft-storage defines what each function does, under the same name.
--
-- A list is a hash `entries` with the state, the time and the rank of each message, a sorted set for each state but `behind`, the
-- sorted set `open` of the due and unhandled messages, and the sorted set `lanes` of those with a key. The time of a free message
-- is its place in a shared group, and its rank in another one. The entry of a message that has come again ends with its place.
--
-- `stored.has_value(key)` gives the latest version of a key if it has a value. `stored.rank_of(version)` gives the number of that
-- commit in the log, and `stored.last_rank()` the last number.
local HANDLED_FOR_MS, NEIGHBOURS = 10000, 32
local WAITING = {'delayed', 'reserved', 'held', 'paused'}
local ID_MS = '^' .. string.rep('%d', 14)
-- Enough for 2^53. With equal lengths, the order of the texts is that of the ranks.
local RANK_DIGITS = 16

local function tag(id, name)
    if not string.find(id, '~', 1, true) then
        return nil
    end
    local tags, random = string.match(id, '^(.*)~([^~]*)$')
    return tags and #random == 8 and string.match(tags, '~' .. name .. '([^~]*)') or nil
end

local function time_in(id)
    return tonumber(string.match(id, ID_MS) or '0')
end

local function lane_of(list, id)
    return list.is_shared and tag(id, 'k') or nil
end

local function lane_member(lane, entry)
    return lane .. ' ' .. string.rep('0', RANK_DIGITS - #entry.rank) .. entry.rank .. entry.id
end

local function in_lane(list, lane, count)
    local members = redis.call('ZRANGEBYLEX', list.keys.lanes, '[' .. lane .. ' ', '(' .. lane .. '!', 'LIMIT', '0', digits(count))
    return members[count] and string.sub(members[count], #lane + 2 + RANK_DIGITS)
end

-- The entry of a message. It has no state if the list lacks it. A call reads each entry once, and keeps it up to date.
local function entry_of(list, id)
    if not list.entries[id] then
        local state, at_ms, rank, place = string.match(redis.call('HGET', list.keys.entries, id) or '', '^(%a+) (%d+) (%d+) ?(%d*)$')
        list.entries[id] = {id = id, state = state, at_ms = tonumber(at_ms or '0'), rank = rank or '0', place_ms = tonumber(place or '')}
    end
    return list.entries[id]
end

local function leave_state(list, entry)
    if entry.state and entry.state ~= 'behind' then
        write(list, 'ZREM', list.keys[entry.state], entry.id)
    end
end

local function set(list, entry, state, at_ms)
    leave_state(list, entry)
    local place = entry.place_ms and ' ' .. digits(entry.place_ms) or ''
    write(list, 'HSET', list.keys.entries, entry.id, state .. ' ' .. digits(at_ms) .. ' ' .. entry.rank .. place)
    if state ~= 'behind' then
        write(list, 'ZADD', list.keys[state], digits(at_ms), entry.id)
    end
    entry.state = state
    entry.at_ms = at_ms
end

-- Without `place_ms`, the message keeps its place. The first one is the time in the id.
local function line_up(list, entry, place_ms)
    entry.place_ms = place_ms or entry.place_ms
    local lane = lane_of(list, entry.id)
    if not list.is_shared then
        set(list, entry, 'free', tonumber(entry.rank))
    elseif not lane or in_lane(list, lane, 1) == entry.id then
        set(list, entry, 'free', entry.place_ms or time_in(entry.id))
    else
        set(list, entry, 'behind', 0)
    end
end

-- `states` is a text with the names of the states.
local function wake(list, id, states, place_ms)
    local entry = id and entry_of(list, id)
    if entry and entry.state and string.find(states, entry.state, 1, true) then
        line_up(list, entry, place_ms)
    end
end

local function join(list, entry, rank)
    entry.rank = rank
    local lane = lane_of(list, entry.id)
    if lane then
        local first = in_lane(list, lane, 1)
        write(list, 'ZADD', list.keys.lanes, '0', lane_member(lane, entry))
        if first and in_lane(list, lane, 1) ~= first then
            wake(list, first, 'free')
        end
    end
    write(list, 'ZADD', list.keys.open, '0', entry.id)
    line_up(list, entry)
end

-- With `handled_until_ms`, the entry stays in the state `handled`.
local function leave(list, entry, handled_until_ms)
    if not entry.state then
        return
    end
    entry.place_ms = nil
    if handled_until_ms then
        set(list, entry, 'handled', handled_until_ms)
    else
        write(list, 'HDEL', list.keys.entries, entry.id)
        leave_state(list, entry)
        entry.state = nil
    end
    write(list, 'ZREM', list.keys.open, entry.id)
    local lane = lane_of(list, entry.id)
    if lane then
        write(list, 'ZREM', list.keys.lanes, lane_member(lane, entry))
        wake(list, in_lane(list, lane, 1), 'behind')
    end
end

local function examine(list, id, now_ms, stored)
    if (tag(id, 'o') or list.digest) ~= list.digest then
        return
    end
    local is_delayed = tag(id, 'd')
    local entry = entry_of(list, id)
    local is_listed = entry.state and entry.state ~= 'handled'
    local path = list.topic .. (is_delayed and '.delayed/' or '/') .. id
    local version = stored.has_value('_aft.messages/' .. path)
    if not version then
        leave(list, entry)
    elseif stored.has_value('_aft.acknowledged/' .. path .. '/' .. list.group) then
        if is_listed then
            leave(list, entry, now_ms + HANDLED_FOR_MS)
        end
    elseif not is_listed and is_delayed then
        set(list, entry, 'delayed', time_in(id) + 1)
    elseif not is_listed then
        join(list, entry, stored.rank_of(version))
    elseif entry.state == 'behind' then
        -- The list may have lost the message before it.
        line_up(list, entry)
    end
end

local function examine_hold(list, name, stored)
    local lane = string.match(name, '^k/(.*)')
    local id = string.sub(name, 3)
    if lane then
        id = in_lane(list, lane, 1)
    end
    local entry = id and entry_of(list, id)
    if not entry or entry.state ~= 'reserved' and entry.state ~= 'held' then
        return
    elseif stored.has_value('_aft.groups/.state/' .. list.name .. '/' .. name) then
        set(list, entry, 'held', entry.at_ms)
    elseif lane then
        line_up(list, entry)
    end
end

local function obey(list, id, ticket, finding, until_ms, now_ms, stored)
    local entry = entry_of(list, id)
    local is_taken = entry.state == 'reserved' or entry.state == 'held'
    local is_unchanged = is_taken and entry.at_ms == ticket or entry.state == 'free' and not list.is_shared
    if finding == 'gone' then
        examine(list, id, now_ms, stored)
    end
    if is_unchanged and (finding == 'gone' or finding == 'free') then
        wake(list, id, 'reserved held')
    elseif is_unchanged then
        set(list, entry, finding, until_ms)
    end
end

-- The first member of a sorted set, and its score.
local function first_of(key, above)
    return unpack(redis.call('ZRANGEBYSCORE', key, above or '-inf', '+inf', 'WITHSCORES', 'LIMIT', '0', '1'))
end

local function first_end(list, state)
    local _, score = first_of(list.keys[state])
    return score and tonumber(score)
end

local function due(list, state, now_ms, count)
    return redis.call('ZRANGEBYSCORE', list.keys[state], '-inf', digits(now_ms), 'LIMIT', '0', digits(count))
end

-- The rank of a delayed message that becomes due.
local function rank_when_due(list, id, stored)
    local before = redis.pcall('ZREVRANGEBYLEX', list.keys.open, '(' .. id, '-', 'LIMIT', 0, NEIGHBOURS)
    if not before.err then
        local greatest = 0
        for _, entry in ipairs(before[1] and redis.call('HMGET', list.keys.entries, unpack(before)) or {}) do
            greatest = math.max(greatest, tonumber(string.match(entry or '', '^%a+ %d+ (%d+)') or '0'))
        end
        return digits(greatest)
    end
    -- Users of earlier releases lack that permission. The rank of the next message gives the same order, if ranks and ids agree.
    local behind = redis.call('ZRANGEBYLEX', list.keys.open, '(' .. id, '+', 'LIMIT', 0, 1)[1]
    return behind and entry_of(list, behind).rank or stored.last_rank()
end

-- Ends at most `most` waits. Returns their number, and notes when the next wait of each state ends.
local function end_waits(list, now_ms, most, stored)
    local count = 0
    for _, state in ipairs(WAITING) do
        local end_ms = first_end(list, state)
        local has_due = end_ms and end_ms <= now_ms
        for _, id in ipairs(has_due and due(list, state, now_ms, most - count) or {}) do
            local entry = entry_of(list, id)
            if state == 'delayed' then
                join(list, entry, rank_when_due(list, id, stored))
            else
                line_up(list, entry, state ~= 'reserved' and entry.at_ms or nil)
            end
            count = count + 1
        end
        if has_due then
            end_ms = first_end(list, state)
        end
        list.first_ends[state] = end_ms
    end
    return count
end

-- One ready list. The module `ready` of the crate aft-storage defines what each function does, under the same name.
--
-- A list is a hash `entries` with the state and the time of each message, a sorted set for each state but `behind`, the sorted set
-- `open` of the due and unhandled messages, and the sorted set `lanes` of those with a key.
local HANDLED_FOR_MS = 10000
local WAITING = {'delayed', 'reserved', 'held', 'paused'}
local PARTS = {'entries', 'open', 'lanes', 'free', 'delayed', 'reserved', 'held', 'paused', 'handled'}

-- Redis does not undo the writes of a script that fails, as for a missing permission. This key exists from the first change of a
-- call until its end, so the next call knows that the lists may be wrong.
local UNFINISHED, has_changed = KEYS[8] .. 'unfinished', false

local function begin_change()
    if not has_changed then
        redis.call('SET', UNFINISHED, '')
        has_changed = true
    end
end

local function write(...)
    begin_change()
    redis.call(...)
end

local function digits(number)
    return string.format('%.0f', number)
end

local function tag(id, name)
    local tags, random = string.match(id, '^(.*)~([^~]*)$')
    return tags and #random == 8 and string.match(tags, '~' .. name .. '([^~]*)') or nil
end

local function lane_of(list, id)
    return list.is_shared and tag(id, 'k') or nil
end

local function in_lane(list, lane, count)
    local members = redis.call('ZRANGEBYLEX', list.key .. 'lanes', '[' .. lane .. ' ', '(' .. lane .. '!', 'LIMIT', 0, count)
    return members[count] and string.sub(members[count], #lane + 2)
end

local function state_of(list, id)
    local state, at_ms = string.match(redis.call('HGET', list.key .. 'entries', id) or '', '^(%a+) (%d+)$')
    return state, tonumber(at_ms or '0')
end

local function set(list, id, state, at_ms)
    local before = state_of(list, id)
    if before and before ~= 'behind' then
        write('ZREM', list.key .. before, id)
    end
    write('HSET', list.key .. 'entries', id, state .. ' ' .. digits(at_ms))
    if state ~= 'behind' then
        write('ZADD', list.key .. state, digits(at_ms), id)
    end
end

local function line_up(list, id)
    local lane = lane_of(list, id)
    set(list, id, (not lane or in_lane(list, lane, 1) == id) and 'free' or 'behind', 0)
end

-- `states` is a text with the names of the states.
local function wake(list, id, states)
    local state = id and state_of(list, id)
    if state and string.find(states, state, 1, true) then
        line_up(list, id)
    end
end

local function join(list, id)
    local lane = lane_of(list, id)
    if lane then
        local first = in_lane(list, lane, 1)
        write('ZADD', list.key .. 'lanes', 0, lane .. ' ' .. id)
        wake(list, first, 'free')
    end
    write('ZADD', list.key .. 'open', 0, id)
    line_up(list, id)
end

local function leave(list, id)
    local state, lane = state_of(list, id), lane_of(list, id)
    if not state then
        return
    end
    write('HDEL', list.key .. 'entries', id)
    write('ZREM', list.key .. 'open', id)
    if state ~= 'behind' then
        write('ZREM', list.key .. state, id)
    end
    if lane then
        write('ZREM', list.key .. 'lanes', lane .. ' ' .. id)
        wake(list, in_lane(list, lane, 1), 'behind')
    end
end

local function examine(list, id, now_ms, has_value)
    if (tag(id, 'o') or list.digest) ~= list.digest then
        return
    end
    local is_delayed, state = tag(id, 'd'), state_of(list, id)
    local is_listed = state and state ~= 'handled'
    local path = list.topic .. (is_delayed and '.delayed/' or '/') .. id
    if not has_value('_aft.messages/' .. path) then
        leave(list, id)
    elseif has_value('_aft.acknowledged/' .. path .. '/' .. list.group) then
        if is_listed then
            leave(list, id)
            set(list, id, 'handled', now_ms + HANDLED_FOR_MS)
        end
    elseif not is_listed and is_delayed then
        set(list, id, 'delayed', tonumber(string.match(id, '^' .. string.rep('%d', 14)) or '0') + 1)
    elseif not is_listed then
        join(list, id)
    end
end

local function examine_hold(list, name, has_value)
    local lane = string.match(name, '^k/(.*)')
    local id = string.sub(name, 3)
    if lane then
        id = in_lane(list, lane, 1)
    end
    if not id then
        return
    end
    local state, at_ms = state_of(list, id)
    if state ~= 'reserved' and state ~= 'held' then
        return
    elseif has_value('_aft.groups/.state/' .. list.topic .. '/' .. list.group .. '/' .. name) then
        set(list, id, 'held', at_ms)
    elseif lane then
        line_up(list, id)
    end
end

local function obey(list, id, ticket, finding, until_ms, now_ms, has_value)
    local state, at_ms = state_of(list, id)
    local is_unchanged = (state == 'reserved' or state == 'held') and at_ms == ticket or state == 'free' and not list.is_shared
    if finding == 'gone' then
        examine(list, id, now_ms, has_value)
    end
    if is_unchanged and (finding == 'gone' or finding == 'free') then
        wake(list, id, 'reserved held')
    elseif is_unchanged then
        set(list, id, finding, until_ms)
    end
end

local function due(list, state, now_ms, count)
    return redis.call('ZRANGEBYSCORE', list.key .. state, '-inf', digits(now_ms), 'LIMIT', 0, count)
end

-- Ends at most `most` waits of each kind. Returns whether more may be due.
local function end_waits(list, now_ms, most)
    local is_behind = false
    for _, state in ipairs(WAITING) do
        local ids = due(list, state, now_ms, most)
        is_behind = is_behind or #ids == most
        for _, id in ipairs(ids) do
            (state == 'delayed' and join or line_up)(list, id)
        end
    end
    return is_behind
end

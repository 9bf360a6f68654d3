-- How ready lists come and go. A list has the name `TOPIC/GROUP`. Its record has 1 if the group is shared, the time of its last use,
-- its position among the topic's changed messages, and the key at which its filling goes on. The sorted set `used` has the names of
-- all lists, by that time.
local LISTS = KEYS[8]
local USED, NOTED = LISTS .. 'used', LISTS .. 'noted'
local PARTS = {'list', 'changes', 'entries', 'open', 'lanes', 'free', 'delayed', 'reserved', 'held', 'paused', 'handled'}
-- A list leaves after a week without a pick. After `IDLE_MS`, it leaves if it costs more to keep than to build anew.
local WEEK_MS, IDLE_MS = 604800000, 600000
-- The most lists that one call drops, and the most changed messages that a topic keeps for an idle list.
local DROPPED_MAX, KEPT_MAX = 100, 10000

-- Spelling a number costs as much as a command, also if Redis does it. So constants are texts, and no number is spelled twice.
local spelled = {}
local function digits(number)
    spelled[number] = spelled[number] or string.format('%.0f', number)
    return spelled[number]
end

local function new_list(name)
    local topic, group = string.match(name, '^([^/]*)/(.*)$')
    local list = {name = name, topic = topic, group = group, keys = {}, entries = {}, first_ends = {}}
    for _, part in ipairs(PARTS) do
        list.keys[part] = LISTS .. part .. ':' .. name
    end
    list.readers, list.messages = LISTS .. 'readers:' .. topic, LISTS .. 'messages:' .. topic
    return list
end

-- `record` is the list's record, if the caller has read it.
local function read_list(name, record)
    local list = new_list(name)
    record = record or redis.call('MGET', list.keys.list)[1] or ''
    local shared, used_ms, position, unfilled = string.match(record, '^(%d) (%d+) (%d+) (.*)$')
    if not shared then
        return nil
    end
    list.is_shared = shared == '1'
    list.used_ms = tonumber(used_ms)
    list.position = position
    list.unfilled = unfilled
    return list
end

-- Redis does not undo the writes of a script that fails, as for a missing permission. So the record is void from the first change
-- of a call until its end. After a failure, the next call builds the list anew.
local function begin_changes(list)
    if not list.has_changed then
        redis.call('SET', list.keys.list, '')
        list.has_changed = true
    end
end

local function write(list, ...)
    begin_changes(list)
    redis.call(...)
end

local function finish_changes(list)
    if list.has_changed then
        local fields = {list.is_shared and '1' or '0', digits(list.used_ms), list.position, list.unfilled}
        redis.call('SET', list.keys.list, table.concat(fields, ' '))
    end
end

local function delete_parts(list)
    local keys = {}
    for place, part in ipairs(PARTS) do
        keys[place] = list.keys[part]
    end
    redis.call('UNLINK', unpack(keys))
end

-- The entry in `used` goes last, so a later call completes a drop that has failed.
local function drop(name)
    local list = new_list(name)
    delete_parts(list)
    redis.call('ZREM', list.readers, list.group)
    if redis.call('EXISTS', list.readers) == 0 then
        redis.call('UNLINK', list.messages)
    end
    redis.call('ZREM', USED, name)
    if redis.call('EXISTS', USED) == 0 then
        redis.call('UNLINK', NOTED, NOTED .. '-partly')
    end
end

-- Drops idle lists of release 0.5.0, whose keys begin with `old`. A sidecar of that release builds its list anew if it needs it.
local function drop_older_lists(old, now_ms)
    local members = redis.call('ZRANGEBYLEX', old .. 'topics', '-', '+', 'LIMIT', 0, DROPPED_MAX)
    for _, member in ipairs(members) do
        local digest = string.match(member, '[^/]*$')
        local used_ms = string.match(redis.call('HGET', old .. 'lists', digest) or '', '^%d (%d+)') or '0'
        if tonumber(used_ms) < now_ms - IDLE_MS then
            local keys = {}
            for part in string.gmatch('entries open lanes free delayed reserved held paused handled', '%a+') do
                table.insert(keys, old .. digest .. ':' .. part)
            end
            redis.call('UNLINK', unpack(keys))
            redis.call('HDEL', old .. 'lists', digest)
            redis.call('ZREM', old .. 'topics', member)
        end
    end
    if members[1] and redis.call('EXISTS', old .. 'lists') == 0 then
        redis.call('UNLINK', old .. 'indexed', old .. 'indexed-partly', old .. 'cursor', old .. 'unfinished')
    end
end

-- Notes the use of a list. Nobody asks for an unused list, so it leaves when another one is used.
local function note_use(list, now_ms)
    redis.call('ZADD', USED, digits(now_ms), list.name)
    begin_changes(list)
    list.used_ms = now_ms
    for _, name in ipairs(redis.call('ZRANGEBYSCORE', USED, '-inf', digits(now_ms - WEEK_MS), 'LIMIT', 0, DROPPED_MAX)) do
        drop(name)
    end
    drop_older_lists(KEYS[10], now_ms)
end

-- Makes an empty list. Its filling finds what was stored until now, and all later changes are noted for it.
local function create(name, is_shared, now_ms)
    local list = new_list(name)
    delete_parts(list)
    list.is_shared = is_shared
    list.position = redis.call('MGET', LISTS .. 'position')[1] or '0'
    -- An escaped topic has no dot, so the keys from here to the character 0 are its two folders.
    list.unfilled = '[_aft.messages/' .. list.topic .. '.'
    note_use(list, now_ms)
    write(list, 'ZADD', list.readers, list.position, list.group)
    return list
end

-- Moves the position of a list on, and deletes at most `most` changed messages that all lists of the topic have taken in.
local function advance(list, position, now_ms, most)
    list.position = position
    write(list, 'ZADD', list.readers, position, list.group)
    local slowest, reached = unpack(redis.call('ZRANGEBYSCORE', list.readers, '-inf', '+inf', 'WITHSCORES', 'LIMIT', '0', '1'))
    local passed = redis.call('ZRANGEBYSCORE', list.messages, '-inf', reached, 'LIMIT', '0', digits(most))
    if passed[1] then
        redis.call('ZREM', list.messages, unpack(passed))
    elseif slowest ~= list.group and redis.call('ZCARD', list.messages) > KEPT_MAX then
        local other = read_list(list.topic .. '/' .. slowest)
        if not other or other.used_ms < now_ms - IDLE_MS then
            drop(list.topic .. '/' .. slowest)
        end
    end
end

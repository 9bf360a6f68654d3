-- Serves a request to a ready list. All lists first take in the commits that are new in the log, also those of older releases.
--
-- Returns five lists: the numbers (1 if the list is behind, has more, has a paused message, has a reserved one, has a successor;
-- the next time or 0), the picked messages, the handled ones, the oldest one, and the result of `look_up`.
--
-- KEYS: outcomes, log, latest versions, all keys, the number of the last indexed log entry, the common beginning of the keys of all
-- versions, sequence, the common beginning of the keys of the lists, summaries.
-- ARGV: most steps, digest, topic, group, purpose, 1 if shared, the time, most messages, the end of the reservation, the number of
-- lanes, the number of keys to read, most messages to read, most bytes of values; then the lanes; then the keys; then four words
-- for each verdict: id, ticket, finding, time.
local LISTS, TOPICS, INDEXED, CURSOR = KEYS[8] .. 'lists', KEYS[8] .. 'topics', KEYS[8] .. 'indexed', KEYS[8] .. 'cursor'
local USE_STEP_MS, BACK_MAX_MS, WEEK_MS = 30000, 60000, 604800000
local most, digest, purpose, is_shared, now_ms = tonumber(ARGV[1]), ARGV[2], ARGV[5], ARGV[6] == '1', tonumber(ARGV[7])
local LANES_START = 14
local lanes_end = LANES_START - 1 + ARGV[10]
local keys_end = lanes_end + ARGV[11]
local BEHIND, NOTHING = {{1, 0, 0, 0, 0, 0}, {}, {}, {}, {}}, {{0, 0, 0, 0, 0, 0}, {}, {}, {}, {}}

local ended, summary_of, now_ns = {}, summary_reader(KEYS[9]), string.format('%014.0f000000', now_ms)
local function has_value(key)
    local head = redis.call('HGET', KEYS[3], key)
    if not head then
        return false
    end
    local summary, value_end = summary_of(head, key)
    if summary then
        return value_end == '' or value_end > now_ns
    end
    if not ended[head] then
        local outcome = redis.call('HGET', KEYS[1], string.match(head, '/([^.]*)') or '') or ''
        -- Without the tag of an `Expiry`, a large record need not be taken apart.
        local _, keys = read_commit(string.find(outcome, '\242\1', 9, true) and outcome or '')
        ended[head] = #keys > 0 and ended_keys(outcome, keys, now_ns) or {}
    end
    return not ended[head][key]
end

local function read_list(name)
    local fields = {string.match(redis.call('HGET', LISTS, name) or '', '^(%d) (%d+) (%S*) (%S*) (.*)$')}
    return fields[1] and {
        digest = name, key = KEYS[8] .. name .. ':', is_shared = fields[1] == '1', used_ms = tonumber(fields[2]),
        topic = fields[3], group = fields[4], unfilled = fields[5],
    }
end

local function write_list(list)
    local fields = {list.is_shared and '1' or '0', digits(list.used_ms), list.topic, list.group, list.unfilled}
    write('HSET', LISTS, list.digest, table.concat(fields, ' '))
end

local function drop(list)
    for _, part in ipairs(PARTS) do
        write('UNLINK', list.key .. part)
    end
    write('ZREM', TOPICS, list.topic .. '/' .. list.digest)
    write('HDEL', LISTS, list.digest)
end

-- Drops those lists of one page that `is_chosen` names. Returns the cursor of the next page.
local function drop_some(cursor, is_chosen)
    local next_cursor, fields = unpack(redis.call('HSCAN', LISTS, cursor, 'COUNT', 100))
    for i = 1, #fields, 2 do
        local list = read_list(fields[i])
        if list and is_chosen(list) then
            drop(list)
        end
    end
    return next_cursor
end

local function drop_all()
    begin_change()
    local cursor = '0'
    repeat
        cursor = drop_some(cursor, function() return true end)
    until cursor == '0'
end

local function is_unused(list)
    return list.digest ~= digest and list.used_ms < now_ms - WEEK_MS
end

local of_topics = {}
local function lists_of(topic)
    if not of_topics[topic] then
        of_topics[topic] = {}
        for _, member in ipairs(redis.call('ZRANGEBYLEX', TOPICS, '[' .. topic .. '/', '(' .. topic .. '0')) do
            local list = read_list(string.sub(member, #topic + 2))
            if list and is_unused(list) then
                drop(list)
            elseif list then
                table.insert(of_topics[topic], list)
            end
        end
    end
    return of_topics[topic]
end

-- The kind of a change, its topic, its group if it concerns only one, and its name. Holds come last.
local function change_of(key)
    local topic, id = string.match(key, '^_aft%.messages/([^/.]+)[^/]*/(.*)$')
    if topic then
        return 1, topic, nil, id
    end
    local group, history
    topic, id, group, history = string.match(key, '^_aft%.acknowledged/([^/.]+)[^/]*/([^/]*)/([^/.]*)(.*)$')
    if topic then
        return history == '' and 1 or 2, topic, group, id
    end
    topic, group, id = string.match(key, '^_aft%.groups/%.state/([^/]+)/([^/]+)/([km]/.*)$')
    return topic and 3, topic, group, id
end

-- Returns whether commits may be left.
local function catch_up()
    local changes = {{}, {}, {}}
    local function note(key)
        local kind, topic, group, name = change_of(key)
        for _, list in ipairs(kind and lists_of(topic) or {}) do
            if (group or list.group) == list.group then
                -- The walk moves on before the list has the change.
                begin_change()
                table.insert(changes[kind], {list, name})
            end
        end
    end
    local is_behind = walk_log(KEYS[1], KEYS[2], INDEXED, most, function() return note end)
    for _, change in ipairs(changes[1]) do
        examine(change[1], change[2], now_ms, has_value)
    end
    for _, change in ipairs(changes[2]) do
        wake(change[1], change[2], 'reserved held paused')
    end
    for _, change in ipairs(changes[3]) do
        examine_hold(change[1], change[2], has_value)
    end
    return is_behind
end

local function create()
    -- No commit names the list of a quiet topic. Such lists leave as others come.
    write('SET', CURSOR, drop_some(redis.call('MGET', CURSOR)[1] or '0', is_unused))
    -- No list needs the commits so far.
    if redis.call('HLEN', LISTS) == 0 then
        write('SET', INDEXED, redis.call('MGET', KEYS[7])[1] or '0')
    end
    -- An escaped topic has no dot, so the keys from here to the character 0 are its two folders.
    local unfilled = '[_aft.messages/' .. ARGV[3] .. '.'
    write_list({digest = digest, is_shared = is_shared, used_ms = now_ms, topic = ARGV[3], group = ARGV[4], unfilled = unfilled})
    write('ZADD', TOPICS, 0, ARGV[3] .. '/' .. digest)
    return read_list(digest)
end

-- Adds the next stored messages to a new list. Returns whether more may be left.
local function fill(list)
    local keys = redis.call('ZRANGEBYLEX', KEYS[4], list.unfilled, '(_aft.messages/' .. list.topic .. '0', 'LIMIT', 0, most)
    for _, key in ipairs(keys) do
        examine(list, string.match(key, '^[^/]*/[^/]*/(.*)$') or '', now_ms, has_value)
    end
    list.unfilled = keys[most] and '(' .. keys[most] or ''
    write_list(list)
    return list.unfilled ~= ''
end

-- Looks up the keys that `Pick::keys_to_read` names.
local function read_along(list, ids)
    local keys = {unpack(ARGV, lanes_end + 1, keys_end)}
    for place = 1, math.min(#ids, tonumber(ARGV[12])) do
        local id = ids[place]
        local lane = tag(id, 'k')
        local path = list.topic .. (tag(id, 'd') and '.delayed/' or '/') .. id
        local acknowledgement = '_aft.acknowledged/' .. path .. '/' .. list.group
        table.insert(keys, '_aft.groups/.state/' .. list.topic .. '/' .. list.group .. (lane and '/k/' .. lane or '/m/' .. id))
        table.insert(keys, acknowledgement)
        table.insert(keys, acknowledgement .. '.deliveries')
        table.insert(keys, '_aft.messages/' .. path)
    end
    return keys[1] and look_up(KEYS[1], KEYS[3], KEYS[6], KEYS[9], keys, tonumber(ARGV[13])) or {}
end

local function take(list, count)
    local ids, numbers = due(list, 'free', 0, count + 1), NOTHING[1]
    numbers[2] = ids[count + 1] and 1 or 0
    ids[count + 1] = nil
    for _, state in ipairs(WAITING) do
        local at_ms = tonumber(redis.call('ZRANGEBYSCORE', list.key .. state, '-inf', '+inf', 'WITHSCORES', 'LIMIT', 0, 1)[2] or '')
        if at_ms then
            numbers[3], numbers[4] = state == 'paused' and 1 or numbers[3], state == 'reserved' and 1 or numbers[4]
            numbers[6] = numbers[6] == 0 and at_ms or math.min(numbers[6], at_ms)
        end
    end
    for place = LANES_START, lanes_end do
        numbers[5] = (numbers[5] == 1 or in_lane(list, ARGV[place], 2)) and 1 or 0
    end
    local handled = due(list, 'handled', now_ms, 256)
    for _, id in ipairs(handled) do
        leave(list, id)
    end
    for _, id in ipairs(list.is_shared and ids or {}) do
        set(list, id, 'reserved', tonumber(ARGV[9]))
    end
    return {numbers, ids, handled, {}, read_along(list, ids)}
end

local function serve()
    local list = read_list(digest)
    -- Times from a clock that was ahead would hide messages.
    if list and (purpose == 'drop' or purpose == 'take' and (list.is_shared ~= is_shared or list.used_ms > now_ms + BACK_MAX_MS)) then
        drop(list)
        list = nil
    end
    if purpose == 'drop' then
        return NOTHING
    end
    list = list or purpose == 'take' and create()
    -- `has_value` needs the latest versions of all commits.
    if not list or index_log(KEYS[1], KEYS[2], KEYS[3], KEYS[4], KEYS[5], KEYS[6], most) then
        return BEHIND
    end
    if list.unfilled ~= '' and fill(list) or catch_up() then
        return BEHIND
    end
    for i = keys_end + 1, #ARGV, 4 do
        obey(list, ARGV[i], tonumber(ARGV[i + 1]), ARGV[i + 2], tonumber(ARGV[i + 3]), now_ms, has_value)
    end
    if end_waits(list, now_ms, most) then
        return BEHIND
    end
    if purpose == 'inspect' then
        NOTHING[4] = redis.call('ZRANGEBYLEX', list.key .. 'open', '-', '+', 'LIMIT', 0, 1)
        return NOTHING
    end
    if now_ms > list.used_ms + USE_STEP_MS then
        list.used_ms = now_ms
        write_list(list)
    end
    return take(list, tonumber(ARGV[8]))
end

-- A server with full memory lets a script continue if the script's first write is a deletion. No digest is empty.
redis.call('HDEL', LISTS, '')
if redis.call('EXISTS', UNFINISHED) == 1 then
    drop_all()
end
local answer = serve()
if has_changed then
    redis.call('UNLINK', UNFINISHED)
end
return answer

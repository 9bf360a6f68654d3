-- Serves a request to a ready list. A call works on no other list, and takes a limited number of steps.
--
-- Returns five lists: the numbers (1 if the list is behind, has more, has a paused message, has a reserved one, has a successor;
-- the next time or 0), the picked messages, the handled ones, the oldest due one and the oldest delayed one, and the result of
-- `look_up`.
--
-- KEYS: outcomes, log, latest versions, all keys, the number of the last indexed log entry, the common beginning of the keys of all
-- versions, sequence, the common beginning of the keys of the lists, summaries, that beginning for the lists of release 0.5.0.
-- ARGV: most steps, digest, topic, group, purpose, 1 if shared, the time, most messages, the end of the reservation, the number of
-- lanes, the number of keys to read, most messages to read, most bytes of values; then the lanes; then the keys; then four words
-- for each verdict: id, ticket, finding, time.
local USE_STEP_MS, BACK_MAX_MS, HANDLED_MAX = 30000, 60000, 256
local most = tonumber(ARGV[1])
local list_name = ARGV[3] .. '/' .. ARGV[4]
local is_shared = ARGV[6] == '1'
local now_ms = tonumber(ARGV[7])
local LANES_START = 14
local lanes_end = LANES_START - 1 + ARGV[10]
local keys_end = lanes_end + ARGV[11]
local BEHIND, NOTHING = {{1, 0, 0, 0, 0, 0}, {}, {}, {}, {}}, {{0, 0, 0, 0, 0, 0}, {}, {}, {}, {}}

local stored, ended, ranks = {}, {}, {}
local summary_of = summary_reader(KEYS[9])
local now_ns = string.rep('0', 14 - #ARGV[7]) .. ARGV[7] .. '000000'
local reserved_until_ms = tonumber(ARGV[9])
spelled[most] = ARGV[1]
spelled[now_ms] = ARGV[7]
spelled[reserved_until_ms] = ARGV[9]

local function id_of(head)
    return string.match(head, '/([^.]*)') or ''
end

function stored.has_value(key)
    local head = redis.call('HGET', KEYS[3], key)
    if not head then
        return false
    end
    local summary, value_end = summary_of(head, key)
    if summary then
        return (value_end == '' or value_end > now_ns) and head
    end
    if not ended[head] then
        local outcome = outcome_of(KEYS[1], head) or ''
        -- Without the tag of an `Expiry`, a large record need not be taken apart.
        local keys = string.find(outcome, '\242\1', 9, true) and select(2, read_commit(outcome)) or {}
        ended[head] = #keys > 0 and ended_keys(outcome, keys, now_ns) or {}
    end
    return not ended[head][key] and head
end

-- A commit stays in the log while it has a value. Adding 0 reads its score: users have no permission for `ZSCORE`.
function stored.rank_of(head)
    ranks[head] = ranks[head] or digits(tonumber(redis.call('ZADD', KEYS[2], 'XX', 'INCR', '0', id_of(head)) or '0'))
    return ranks[head]
end

function stored.last_rank()
    return redis.call('MGET', KEYS[7])[1] or '0'
end

local function has_unnoted_commits()
    local noted, last = unpack(redis.call('MGET', NOTED, KEYS[7]))
    return noted ~= (last or '0')
end

-- Notes the commits that have not noted themselves. Returns whether more may be left.
local function note_commits()
    if not has_unnoted_commits() then
        return false
    end
    local note = change_writer(LISTS)
    -- Without lists, nobody needs the commits so far.
    if redis.call('EXISTS', USED) == 1 and walk_log(KEYS[1], KEYS[2], NOTED, most, function() return note end) then
        return true
    end
    redis.call('SET', NOTED, stored.last_rank())
    return false
end

-- Each of the next three functions takes at most `room` steps, and returns their number.

local function take_in_messages(list, room)
    local found = redis.call('ZRANGEBYSCORE', list.messages, '(' .. list.position, '+inf', 'WITHSCORES', 'LIMIT', '0', digits(room))
    for i = 1, #found, 2 do
        examine(list, found[i], now_ms, stored)
    end
    if found[1] then
        advance(list, digits(tonumber(found[#found])), now_ms, most)
    end
    return #found / 2
end

local function take_in_own_changes(list, room)
    local changes = redis.call('ZRANGEBYSCORE', list.keys.changes, '-inf', '+inf', 'LIMIT', '0', digits(room))
    for _, change in ipairs(changes) do
        local kind, name = string.match(change, '^(.)(.*)$')
        if kind == OF_MESSAGE then
            examine(list, name, now_ms, stored)
        elseif kind == OF_HOLD then
            examine_hold(list, name, stored)
        else
            wake(list, name, 'free reserved held paused', now_ms)
        end
    end
    if changes[1] then
        write(list, 'ZREM', list.keys.changes, unpack(changes))
    end
    return #changes
end

-- Adds the next stored messages to a new list.
local function fill(list, room)
    if list.unfilled == '' then
        return 0
    end
    local keys = redis.call('ZRANGEBYLEX', KEYS[4], list.unfilled, '(_aft.messages/' .. list.topic .. '0', 'LIMIT', '0', digits(room))
    for _, key in ipairs(keys) do
        examine(list, string.match(key, '^[^/]*/[^/]*/(.*)$') or '', now_ms, stored)
    end
    list.unfilled = keys[room] and '(' .. keys[room] or ''
    begin_changes(list)
    return #keys
end

local function obey_verdicts(list)
    for i = keys_end + 1, #ARGV, 4 do
        obey(list, ARGV[i], tonumber(ARGV[i + 1]), ARGV[i + 2], tonumber(ARGV[i + 3]), now_ms, stored)
    end
end

-- Returns whether the list is up to date.
local function catch_up(list)
    local room = most
    for _, step in ipairs({take_in_messages, take_in_own_changes, fill}) do
        room = room - step(list, room)
        if room == 0 then
            return false
        end
    end
    obey_verdicts(list)
    return end_waits(list, now_ms, room, stored) < room
end

-- Looks up the keys that `Pick::keys_to_read` names.
local function read_along(list, ids)
    local keys = {unpack(ARGV, lanes_end + 1, keys_end)}
    for place = 1, math.min(#ids, tonumber(ARGV[12])) do
        local id = ids[place]
        local lane = tag(id, 'k')
        local path = list.topic .. (tag(id, 'd') and '.delayed/' or '/') .. id
        local acknowledgement = '_aft.acknowledged/' .. path .. '/' .. list.group
        table.insert(keys, '_aft.groups/.state/' .. list.name .. (lane and '/k/' .. lane or '/m/' .. id))
        table.insert(keys, acknowledgement)
        table.insert(keys, acknowledgement .. '.deliveries')
        table.insert(keys, '_aft.messages/' .. path)
    end
    return keys[1] and look_up(KEYS[1], KEYS[3], KEYS[6], summary_of, keys, tonumber(ARGV[13])) or {}
end

local function take(list, count)
    local ids = redis.call('ZRANGEBYSCORE', list.keys.free, '-inf', '+inf', 'LIMIT', '0', digits(count + 1))
    local numbers = NOTHING[1]
    numbers[2] = ids[count + 1] and 1 or 0
    ids[count + 1] = nil
    for _, state in ipairs(WAITING) do
        local end_ms = list.first_ends[state]
        if end_ms then
            numbers[3] = state == 'paused' and 1 or numbers[3]
            numbers[4] = state == 'reserved' and 1 or numbers[4]
            numbers[6] = numbers[6] == 0 and end_ms or math.min(numbers[6], end_ms)
        end
    end
    for place = LANES_START, lanes_end do
        numbers[5] = (numbers[5] == 1 or in_lane(list, ARGV[place], 2)) and 1 or 0
    end
    local handled = due(list, 'handled', now_ms, HANDLED_MAX)
    for _, id in ipairs(handled) do
        leave(list, entry_of(list, id))
    end
    for _, id in ipairs(list.is_shared and ids or {}) do
        set(list, entry_of(list, id), 'reserved', reserved_until_ms)
    end
    return {numbers, ids, handled, {}, read_along(list, ids)}
end

-- Only reads, so it also works on a server that takes no writes.
local function inspect()
    local list = read_list(list_name)
    if not list or list.unfilled ~= '' then
        return BEHIND
    end
    if has_unnoted_commits() or first_of(list.messages, '(' .. list.position) or first_of(list.keys.changes) then
        NOTHING[1][6] = list.used_ms
    end
    NOTHING[4] = redis.call('ZRANGEBYLEX', list.keys.open, '-', '+', 'LIMIT', 0, 1)
    NOTHING[4][#NOTHING[4] + 1] = first_of(list.keys.delayed)
    return NOTHING
end

local function serve()
    local last, indexed, noted, record = unpack(redis.call('MGET', KEYS[7], KEYS[5], NOTED, LISTS .. 'list:' .. list_name))
    local is_up_to_date = last and indexed == last and noted == last
    -- `has_value` needs the latest versions of all commits.
    if not is_up_to_date and (index_log(KEYS[1], KEYS[2], KEYS[3], KEYS[4], KEYS[5], KEYS[6], most) or note_commits()) then
        return BEHIND
    end
    local list = read_list(list_name, record)
    -- Times from a clock that was ahead would hide messages.
    if not list or list.is_shared ~= is_shared or list.used_ms > now_ms + BACK_MAX_MS then
        list = create(list_name, is_shared, now_ms)
    elseif now_ms > list.used_ms + USE_STEP_MS then
        note_use(list, now_ms)
    end
    list.digest = ARGV[2]
    local answer = catch_up(list) and take(list, tonumber(ARGV[8])) or BEHIND
    finish_changes(list)
    return answer
end

if ARGV[5] == 'inspect' then
    return inspect()
end
-- A server with full memory lets a script continue if the script's first write is a deletion. No id is empty.
redis.call('HDEL', KEYS[1], '')
if ARGV[5] == 'drop' then
    drop(list_name)
    return NOTHING
end
return serve()

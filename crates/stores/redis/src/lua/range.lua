-- Most steps for the ranges of one commit, in about 10 ms. A step is a key, or 16 bytes of an outcome.
local room = 3000

-- Reads an outcome, and charges for its size. Returns nil if the steps have ended.
local function affordable_outcome(outcomes, id)
    local outcome = redis.call('HGET', outcomes, id) or ''
    room = room - 1 - #outcome / 16
    return room >= 0 and outcome or nil
end

-- The keys that the commit of the latest version `head` has left without a value before `timestamp`, as a set. Returns nil
-- if the steps have ended.
local function ended_by(outcomes, head, timestamp)
    if string.sub(head, 1, 20) >= timestamp then
        return {}
    end
    local outcome = affordable_outcome(outcomes, string.match(head, '/([^.]*)') or '')
    if not outcome then
        return nil
    end
    local version, keys = read_commit(outcome)
    return version == head and ended_keys(outcome, keys, timestamp) or {}
end

local WIDE = 'WIDE the ranges have too many keys for one script'

-- Returns an error text if a range has a key that is not checked, and that has a value at `timestamp` or a later version, or
-- if the steps have ended. `first` and `last` have the form of `ZRANGEBYLEX`.
local function check_range(outcomes, heads, keys, first, last, is_checked, timestamp)
    -- One commit may have deleted many keys of the range.
    local ended, most = {}, 1000
    repeat
        local page = redis.call('ZRANGEBYLEX', keys, first, last, 'LIMIT', 0, most)
        for _, key in ipairs(page) do
            room = room - (is_checked[key] and 0.25 or 1)
            local head = not is_checked[key] and redis.call('HGET', heads, key)
            if head then
                ended[head] = ended[head] or ended_by(outcomes, head, timestamp)
                if ended[head] and not ended[head][key] then
                    return 'CONFLICT a range has a new key'
                end
            end
            if room < 0 then
                return WIDE
            end
        end
        first = '(' .. (page[most] or '')
    until #page < most
end

-- Returns an error text unless all commits behind the log entry `since` lie outside of the ranges. `ranges` has the two
-- bounds of each range.
local function check_ranges_since(outcomes, log, sequence, since, ranges)
    -- After a failover, the server may give numbers again.
    if tonumber(since) > (tonumber(redis.call('MGET', sequence)[1]) or 0) then
        return WIDE
    end
    for _, id in ipairs(redis.call('ZRANGEBYSCORE', log, '(' .. since, '(9007199254740992', 'LIMIT', 0, 3001)) do
        local _, keys = read_commit(affordable_outcome(outcomes, id) or '')
        for i = 1, #ranges, 2 do
            room = room - #keys
            if room < 0 or has_any({first = ranges[i], last = ranges[i + 1]}, keys) then
                return WIDE
            end
        end
    end
end

-- The keys of a stored outcome that have no value at `timestamp`, as a set. `keys` is the write set.
local function ended_keys(outcome, keys, timestamp)
    local ended, at = {}, 9
    while at <= #outcome do
        local tag, first = read_number(outcome, at)
        local number, behind = read_number(outcome, first)
        at = tag % 8 == 2 and behind + number or behind
        -- An `Expiry` has the position of the key, then the time. A field with the value 0 is left out.
        if tag == 242 then
            local position = 0
            if behind < at and string.byte(outcome, behind) == 8 then
                position, behind = read_number(outcome, behind + 1)
            end
            if behind == at or read_timestamp(outcome, behind + 1, at - 1) <= timestamp then
                ended[keys[position + 1] or ''] = true
            end
        end
    end
    return ended
end

-- The keys that the commit of the latest version `head` has left without a value before `timestamp`, as a set.
local function ended_by(outcomes, head, timestamp)
    local outcome = redis.call('HGET', outcomes, string.match(head, '/([^.]*)') or '') or ''
    local version, keys = read_commit(outcome)
    if version ~= head or string.sub(head, 1, 20) >= timestamp then
        return {}
    end
    return ended_keys(outcome, keys, timestamp)
end

-- Whether a range has a key that is not checked, and that has a value at `timestamp` or a later version. `first` and
-- `last` have the form of `ZRANGEBYLEX`.
local function has_new_key(outcomes, heads, keys, first, last, is_checked, timestamp)
    -- One commit may have deleted many keys of the range.
    local ended, most = {}, 1000
    repeat
        local page = redis.call('ZRANGEBYLEX', keys, first, last, 'LIMIT', 0, most)
        for _, key in ipairs(page) do
            local head = not is_checked[key] and redis.call('HGET', heads, key)
            if head then
                ended[head] = ended[head] or ended_by(outcomes, head, timestamp)
                if not ended[head][key] then
                    return true
                end
            end
        end
        first = '(' .. (page[most] or '')
    until #page < most
    return false
end

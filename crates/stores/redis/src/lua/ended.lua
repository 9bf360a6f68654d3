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

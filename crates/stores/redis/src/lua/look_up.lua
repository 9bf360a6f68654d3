-- The outcome of a version's id. A script reads a small one only once.
local small_outcomes, SMALL_OUTCOME_BYTES = {}, 4096
local function outcome_of(outcomes, head)
    local outcome = small_outcomes[head] or redis.call('HGET', outcomes, string.match(head, '/([^.]*)') or '')
    small_outcomes[head] = outcome and #outcome <= SMALL_OUTCOME_BYTES and outcome
    return outcome
end

-- Three things for each key, and each may be missing: its latest version; the outcome of that version's id, unless an
-- earlier key has it; and the value, if it fits into `room`. `versions` is the common beginning of the keys of all versions.
--
-- With a `summary_reader`, a summary takes the place of a large outcome. The end of the key's value is then the fourth thing.
local function look_up(outcomes, heads, versions, summary_of, keys, room)
    local found, seen = {}, {}
    local names, places = {}, {}
    for i, head in ipairs(redis.call('HMGET', heads, unpack(keys))) do
        local outcome, summary, value_end = false, nil, nil
        if head then
            if summary_of then
                summary, value_end = summary_of(head, keys[i])
            end
            outcome = not seen[head] and (summary or outcome_of(outcomes, head))
            seen[head] = true
            local name = version_name(versions, keys[i], head)
            -- A key of another type counts as missing.
            local size = room > 0 and redis.pcall('STRLEN', name)
            if type(size) == 'number' and size <= room then
                names[#names + 1] = name
                places[#names] = i
                room = room - size
            end
        end
        found[i] = {head, outcome, false, value_end}
    end
    for i, value in ipairs(names[1] and redis.call('MGET', unpack(names)) or {}) do
        found[places[i]][3] = value
    end
    return found
end


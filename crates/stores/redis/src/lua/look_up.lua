-- Three things for each key, and each may be missing: its latest version; the outcome of that version's id, unless an
-- earlier key has it; and the value, if it fits into `room`. `versions` is the common beginning of the keys of all versions.
--
-- With `summaries`, a summary takes the place of a large outcome. The end of the key's value is then the fourth thing.
local function look_up(outcomes, heads, versions, summaries, keys, room)
    local found, seen, summary_of = {}, {}, summary_reader(summaries)
    for i, head in ipairs(redis.call('HMGET', heads, unpack(keys))) do
        local outcome, value, summary, value_end = false, false, nil, nil
        if head then
            local id = string.match(head, '/([^.]*)') or ''
            if summaries then
                summary, value_end = summary_of(head, keys[i])
            end
            outcome = not seen[head] and (summary or redis.call('HGET', outcomes, id))
            seen[head] = true
            local name = version_name(versions, keys[i], head)
            -- A key of another type counts as missing.
            local size = room > 0 and redis.pcall('STRLEN', name)
            if type(size) == 'number' and size <= room then
                value, room = redis.call('MGET', name)[1], room - size
            end
        end
        found[i] = {head, outcome, value, value_end}
    end
    return found
end


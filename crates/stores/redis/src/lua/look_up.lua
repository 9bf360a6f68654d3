-- Three things for each key, and each may be missing: its latest version; the outcome of that version's id, unless an
-- earlier key has it; and the value, if it fits into `room`. `versions` is the common beginning of the keys of all versions.
local function look_up(outcomes, heads, versions, keys, room)
    local found, seen = {}, {}
    for i, head in ipairs(redis.call('HMGET', heads, unpack(keys))) do
        local outcome, value = false, false
        if head then
            local id = string.match(head, '/([^.]*)') or ''
            outcome = not seen[id] and redis.call('HGET', outcomes, id)
            seen[id] = true
            local name = version_name(versions, keys[i], head)
            -- A key of another type counts as missing.
            local size = redis.pcall('STRLEN', name)
            if type(size) == 'number' and size <= room then
                value, room = redis.call('MGET', name)[1], room - size
            end
        end
        found[i] = {head, outcome, value}
    end
    return found
end

-- Indexes the commit with the log entry `number`, right behind all others. So the next script need not read its outcome.
local function index_last(heads, keys, indexed, number, head, written)
    local known = redis.call('HMGET', heads, unpack(written))
    local newer, members = {}, {}
    for i, key in ipairs(written) do
        local old = known[i]
        if not old or old < string.sub(head, 1, 20) or is_older_writer(old, head) then
            newer[#newer + 1], newer[#newer + 2] = key, head
        end
        members[2 * i - 1], members[2 * i] = '0', key
    end
    if #newer > 0 then
        redis.call('HSET', heads, unpack(newer))
    end
    redis.call('ZADD', keys, unpack(members))
    redis.call('SET', indexed, number)
end

-- Whether a commit with this timestamp comes too late: the store may have forgotten a newer deletion of its keys, or an
-- outcome of its id. Both timestamps have 20 digits.
local function is_late(name, timestamp)
    local before = redis.call('MGET', name)[1]
    if not before or timestamp >= before then
        return false
    end
    -- A sweep with a wrong clock may have stored a time in the future. That time would refuse every commit.
    local now = redis.call('TIME')
    if before > string.format('%011d%06d000', tonumber(now[1]), tonumber(now[2])) then
        redis.call('SET', name, '')
        return false
    end
    return true
end

-- The values of the commit follow behind all other arguments, and then their number. Large values are not among them, because
-- they were written before.
local values = {}
for place = tonumber(table.remove(ARGV)), 1, -1 do
    values[place] = table.remove(ARGV)
end
-- Before them stand the common beginning of the channels, and the hint of the commit. Both are empty in a cluster.
local hint = table.remove(ARGV)
local channels = table.remove(ARGV)
-- Before these stand 1 if the commit passes in full memory; the keys for `delete_payloads` if the commit deletes messages, and their
-- number; and the common beginning of the keys of the ready lists, which is empty in a cluster.
local lists = table.remove(ARGV)
local payload_keys = {}
for place = tonumber(table.remove(ARGV)), 1, -1 do
    payload_keys[place] = table.remove(ARGV)
end
if table.remove(ARGV) == '1' then
    -- A server with full memory lets a script continue if the script's first write is a deletion. No id is empty.
    redis.pcall('HDEL', KEYS[1], '')
end

-- Stores a commit as the outcome of its id, with a log entry, and returns the id and the entry's number as a text.
-- `versions` is the place in KEYS of the first version. `written` has the keys of the commit, if the caller knows them.
--
-- The deciding write is the last one. If a script fails (a missing permission, a key of another type), Redis
-- does not undo the writes that the script has made. So an error must mean that nothing was decided. If the
-- deciding write fails, the script removes the log entry again, because no sweep looks for it. Until then,
-- readers skip a log entry without an outcome.
--
-- A missing sequence, as after FLUSHALL, starts at the current time. So new numbers are above all earlier
-- ones, which readers of the log may have passed.
--
-- KEYS: outcomes, log, sequence.
-- ARGV: id, outcome, timestamp of the commit, current time in microseconds.
local function decide(versions, written)
    local unwritten = {}
    for place = versions, #KEYS do
        local value = values[place - versions + 1]
        if value then
            unwritten[#unwritten + 1] = KEYS[place]
            unwritten[#unwritten + 1] = value
        elseif redis.call('STRLEN', KEYS[place]) == 0 then
            return redis.error_reply('UNWRITTEN the versions of the commit are not there')
        end
    end
    for first = 1, #unwritten, PASSED_MAX do
        redis.call('MSET', unpack(unwritten, first, math.min(first + PASSED_MAX - 1, #unwritten)))
    end
    local number = string.format('%.0f', redis.call('INCR', KEYS[3]))
    local previous = number - 1
    if number == '1' then
        number = ARGV[4]
        redis.call('SET', KEYS[3], number)
    end
    redis.call('ZADD', KEYS[2], number, ARGV[1])
    local stored = redis.pcall('HSETNX', KEYS[1], ARGV[1], ARGV[2])
    if type(stored) == 'table' then
        redis.pcall('ZREM', KEYS[2], ARGV[1])
        return redis.error_reply('UNWRITTEN the outcome cannot be stored: ' .. stored.err)
    end
    -- The commit is decided, so no error may end the script. A pick and the collector make up for one.
    if lists ~= '' then
        pcall(note_commit, lists, previous, number, ARGV[2], written)
    end
    if payload_keys[1] then
        pcall(delete_payloads, ARGV[2], unpack(payload_keys))
    end
    -- The user may lack the permission. A hint with subjects has a space.
    if channels ~= '' then
        redis.pcall('PUBLISH', channels .. 'commits', hint)
        if string.find(hint, ' ', 1, true) then
            redis.pcall('PUBLISH', channels .. 'work', hint)
        end
    end
    return ARGV[1], number
end

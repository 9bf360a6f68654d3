-- Decides a small guarded commit without ranges, if the whole log is indexed and nothing speaks against the commit. For all other
-- commits, nothing is written here. They go on to `guarded.lua`, which names KEYS and ARGV.
local function decide_if_usual()
    local first_key = 12 + ARGV[9]
    if first_key == 12 or ARGV[10] ~= '0' or #ARGV > 500 then
        return nil
    end
    local late, indexed, sequence = unpack(redis.call('MGET', KEYS[4], KEYS[8], KEYS[3]))
    if not indexed or indexed ~= sequence or late and ARGV[3] < late or redis.call('HGET', KEYS[1], ARGV[1]) then
        return nil
    end
    local bounds = redis.call('HGET', KEYS[5], '')
    if not bounds or ARGV[3] <= string.sub(bounds, 21) then
        return nil
    end
    local written, keys = {unpack(ARGV, 12, first_key - 1)}, {unpack(ARGV, 12, first_key - 1)}
    local floors = {'', string.sub(bounds, 1, 20) .. ARGV[3]}
    for i = first_key, #ARGV, 2 do
        keys[#keys + 1], floors[#floors + 1], floors[#floors + 2] = ARGV[i], ARGV[i], ARGV[3]
    end
    local known, checked = redis.call('HMGET', KEYS[6], unpack(keys)), #keys - #written
    for i = 1, checked do
        if (known[#written + i] or '') ~= ARGV[first_key + 2 * i - 1] then
            return nil
        end
    end
    if redis.call('HLEN', KEYS[5]) + checked > tonumber(ARGV[6]) then
        return nil
    end
    redis.call('HSET', KEYS[5], unpack(floors))
    local reply, number = decide(10)
    if number then
        -- The commit is decided, so no error may end the script. After one, the next script indexes the commit.
        pcall(index_last, KEYS[6], KEYS[7], KEYS[8], number, ARGV[8], written, known)
    end
    return reply
end

local usual = decide_if_usual()
if usual then
    return usual
end

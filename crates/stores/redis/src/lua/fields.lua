-- Lua limits how many values it can pass to one call.
local PASSED_MAX = 1000

-- The fields of a hash with these names, in the same order. A missing field is `false`.
local function get_fields(hash, names)
    if #names > 0 and #names <= PASSED_MAX then
        return redis.call('HMGET', hash, unpack(names))
    end
    local all = {}
    for first = 1, #names, PASSED_MAX do
        local some = redis.call('HMGET', hash, unpack(names, first, math.min(first + PASSED_MAX - 1, #names)))
        for i = 1, #some do
            all[first + i - 1] = some[i]
        end
    end
    return all
end

-- Sets fields of a hash. In `fields`, each name is followed by its value.
local function set_fields(hash, fields)
    for first = 1, #fields, PASSED_MAX do
        redis.call('HSET', hash, unpack(fields, first, math.min(first + PASSED_MAX - 1, #fields)))
    end
end

-- The greatest floor of the keys that a commit writes, if the commit is not above it. A floor is the timestamp of a
-- guarded commit that relied on the key. `timestamp` has 20 digits, and `outcome` contains the keys.
--
-- The field with the empty name has the floor of all keys, and then the greatest floor. No key is empty.
local function floor_above(floors, timestamp, outcome)
    -- Most stores have no guarded commits. Their commits pay for this look-up only.
    if redis.call('EXISTS', floors) == 0 then
        return nil
    end
    local highest = string.sub(redis.call('HGET', floors, '') or '', 1, 20)
    local _, keys = read_commit(outcome)
    for _, key in ipairs(keys) do
        local floor = redis.call('HGET', floors, key)
        if floor and floor > highest then
            highest = floor
        end
    end
    return timestamp <= highest and highest
end

-- Raises the floors of keys. When there are more than `most` floors, the greatest one becomes the floor of all keys.
-- With `is_for_all`, the timestamp is the floor of all keys.
local function raise_floors(floors, timestamp, keys, most, is_for_all)
    local bounds = redis.call('HGET', floors, '') or string.rep('0', 40)
    local bottom, greatest = string.sub(bounds, 1, 20), string.sub(bounds, 21)
    if timestamp > greatest then
        greatest = timestamp
    end
    if is_for_all and timestamp > bottom then
        bottom = timestamp
    end
    if redis.call('HLEN', floors) + #keys > most then
        redis.call('UNLINK', floors)
        bottom = greatest
    end
    redis.call('HSET', floors, '', bottom .. greatest)
    for _, key in ipairs(keys) do
        local floor = redis.call('HGET', floors, key)
        if timestamp > bottom and (not floor or timestamp > floor) then
            redis.call('HSET', floors, key, timestamp)
        end
    end
end

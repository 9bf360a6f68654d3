-- A floor is the timestamp of a guarded commit that relied on a key or on a range of keys. It has 20 digits. The hash of
-- the floors has a field for each key, and two fields whose names no key can have:
--
-- - The empty name has the coarse floor, which is at or above the floors of all ranges, and then the greatest floor.
--   Version 0.2.0 knows no ranges, and applies the coarse floor to all keys.
-- - The byte FF has the coarse floor again, the floor of all keys, and the ranges. Each range has its floor, a byte for
--   the size of each bound, and both bounds. This field is void if version 0.2.0 has raised the coarse floor since.
local RANGES_MAX, BOUND_BYTES_MAX, COMPARISONS_MAX = 64, 255, 10000

local function later(a, b)
    return a > b and a or b
end

local function read_floors(floors)
    local bounds, exact = unpack(redis.call('HMGET', floors, '', '\255'))
    bounds = bounds or string.rep('0', 40)
    local coarse = string.sub(bounds, 1, 20)
    local known = {coarse = coarse, greatest = string.sub(bounds, 21), all = coarse, ranges = {}}
    if not exact or string.sub(exact, 1, 20) ~= coarse then
        return known
    end
    known.all = string.sub(exact, 21, 40)
    local at = 41
    while at + 21 <= #exact do
        local last = at + 22 + string.byte(exact, at + 20)
        local behind = last + string.byte(exact, at + 21)
        table.insert(known.ranges, {floor = string.sub(exact, at, at + 19),
            first = string.sub(exact, at + 22, last - 1), last = string.sub(exact, last, behind - 1)})
        at = behind
    end
    return known
end

local function write_floors(floors, known)
    local coarse, parts = later(known.coarse, known.all), {}
    for _, range in ipairs(known.ranges) do
        if range.floor > known.all then
            coarse = later(coarse, range.floor)
            table.insert(parts, range.floor .. string.char(#range.first, #range.last) .. range.first .. range.last)
        end
    end
    redis.call('HSET', floors, '', coarse .. known.greatest, '\255', coarse .. known.all .. table.concat(parts))
end

-- Compares a key with a bound in the form of `ZRANGEBYLEX`: below 0 if the key comes first. The comparison uses bytes,
-- because `<` would use the order of the server's locale.
local function compare(key, bound)
    for i = 1, math.min(#key, #bound - 1) do
        local difference = string.byte(key, i) - string.byte(bound, i + 1)
        if difference ~= 0 then
            return difference
        end
    end
    return #key - (#bound - 1)
end

local function has_any(range, keys)
    local least = string.sub(range.first, 1, 1) == '[' and 0 or 1
    local most = string.sub(range.last, 1, 1) == '[' and 0 or -1
    for _, key in ipairs(keys) do
        if compare(key, range.first) >= least and compare(key, range.last) <= most then
            return true
        end
    end
    return false
end

-- The greatest floor of the keys that a commit writes, if the commit is not above it. `bounds` is the field with the empty
-- name, and `outcome` contains the keys.
local function floor_above(floors, bounds, timestamp, outcome)
    -- Most commits are above all floors, and need not look at their keys.
    if not bounds or timestamp > string.sub(bounds, 21) then
        return nil
    end
    local highest = string.sub(bounds, 1, 20)
    local _, keys = read_commit(outcome)
    if timestamp <= highest then
        local known, comparisons = read_floors(floors), 0
        highest = known.all
        for _, range in ipairs(known.ranges) do
            if range.floor >= timestamp and range.floor > highest then
                comparisons = comparisons + #keys
                if comparisons > COMPARISONS_MAX or has_any(range, keys) then
                    highest = range.floor
                end
            end
        end
    end
    for _, floor in ipairs(get_fields(floors, keys)) do
        highest = later(highest, floor or '')
    end
    return timestamp <= highest and highest
end

-- Raises the floor of a range. The floor of all keys stands in for long bounds, and for the oldest of too many ranges.
local function raise_range(known, timestamp, first, last)
    if #first > BOUND_BYTES_MAX or #last > BOUND_BYTES_MAX then
        known.all = later(known.all, timestamp)
        return
    end
    local oldest = 1
    for place, range in ipairs(known.ranges) do
        if range.first == first and range.last == last then
            range.floor = later(range.floor, timestamp)
            return
        end
        oldest = range.floor < known.ranges[oldest].floor and place or oldest
    end
    if #known.ranges >= RANGES_MAX then
        known.all = later(known.all, table.remove(known.ranges, oldest).floor)
    end
    table.insert(known.ranges, {floor = timestamp, first = first, last = last})
end

-- Raises the floors of keys and ranges. `bounds` is the field with the empty name, and `ranges` has the two bounds of each
-- range. When there are more than `most` floors, the greatest one becomes the floor of all keys.
local function raise_floors(floors, bounds, timestamp, keys, ranges, most)
    local is_full, raised, old = redis.call('HLEN', floors) + #keys > most, {}, {}
    if bounds and timestamp > string.sub(bounds, 21) and #ranges == 0 and not is_full then
        -- The usual case: all floors are lower, and those of the ranges stay.
        raised = {'', string.sub(bounds, 1, 20) .. timestamp}
    else
        local known = read_floors(floors)
        known.greatest = later(known.greatest, timestamp)
        if #ranges > 2 * RANGES_MAX then
            known.all, ranges = later(known.all, timestamp), {}
        end
        for i = 1, #ranges, 2 do
            raise_range(known, timestamp, ranges[i], ranges[i + 1])
        end
        if is_full then
            redis.call('UNLINK', floors)
            known.all = known.greatest
        end
        write_floors(floors, known)
        if timestamp <= known.all then
            return
        end
        old = get_fields(floors, keys)
    end
    local count = #raised
    for i = 1, #keys do
        if not old[i] or timestamp > old[i] then
            raised[count + 1], raised[count + 2], count = keys[i], timestamp, count + 2
        end
    end
    set_fields(floors, raised)
end

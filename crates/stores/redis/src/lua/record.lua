-- Reads a protobuf number that begins at `at`. Returns the number, which is exact below 2^53, and the position
-- behind it. Returns nil at the end of the bytes.
local function read_number(bytes, at)
    local number, unit = 0, 1
    while true do
        local byte = string.byte(bytes, at)
        if not byte then
            return nil
        end
        number, unit, at = number + byte % 128 * unit, unit * 128, at + 1
        if byte < 128 then
            return number, at
        end
    end
end

-- Reads the number that begins at `first` and ends at `last`, as 20 digits. A timestamp exceeds 2^53, so the
-- function computes with two parts.
local function read_timestamp(bytes, first, last)
    local high, low = 0, 0
    for at = last, first, -1 do
        low = low * 128 + string.byte(bytes, at) % 128
        high, low = high * 128 + math.floor(low / 1000000000), low % 1000000000
    end
    return string.format('%011.0f%09.0f', high, low)
end

-- Reads a stored outcome: the writer (8 bytes), then a `TransactionRecord`. Returns the version as `heads` contains
-- it, and the written keys. There are no keys if the outcome is ABORTED, was collected, or cannot be read. With
-- `is_without_keys`, the function stops before the keys.
local function read_commit(outcome, is_without_keys)
    local at, attempt, timestamp, keys = 9, '', string.rep('0', 20), {}
    while at <= #outcome do
        local tag, first = read_number(outcome, at)
        local number, behind = read_number(outcome, first or #outcome + 1)
        if not number then
            return nil, {}
        end
        if is_without_keys and tag > 16 then
            break
        end
        local kind = tag % 8
        if kind == 2 then
            first, behind = behind, behind + number
        end
        if kind ~= 0 and kind ~= 2 or behind > #outcome + 1 then
            return nil, {}
        end
        if tag == 10 then
            attempt = string.sub(outcome, first, behind - 1)
        elseif tag == 16 then
            timestamp = read_timestamp(outcome, first, behind - 1)
        elseif tag == 42 then
            keys[#keys + 1] = string.sub(outcome, first, behind - 1)
        end
        at = behind
    end
    return timestamp .. '/' .. attempt, keys
end

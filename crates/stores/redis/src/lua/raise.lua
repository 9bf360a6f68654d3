-- Whether the latest version `a` is older than `b`, if `a` has the same timestamp or a later one. Then only
-- the writer can make `a` older. The comparison uses bytes, because `<` would use the order of the server's
-- locale.
local function is_older_writer(a, b)
    if a == b or string.sub(a, 1, 20) ~= string.sub(b, 1, 20) then
        return false
    end
    for i = 21, math.min(#a, #b) do
        local byte_a, byte_b = string.byte(a, i), string.byte(b, i)
        if byte_a ~= byte_b then
            return byte_a < byte_b
        end
    end
    return #a < #b
end

-- Finds out how many of the first versions fit into a number of bytes. Returns this count, and the values if they are small.
-- Lua would copy and hash large values, so the caller reads those itself.
--
-- KEYS: the versions.
-- ARGV: most bytes, most bytes that the script returns.
local count, bytes, most = 0, 0, tonumber(ARGV[1])
while count < #KEYS do
    -- A key of another type counts as missing.
    local size = redis.pcall('STRLEN', KEYS[count + 1])
    size = type(size) == 'number' and size or 0
    if bytes + size > most then
        break
    end
    count, bytes = count + 1, bytes + size
end
if count == 0 or bytes > tonumber(ARGV[2]) then
    return {count, {}}
end
return {count, redis.call('MGET', unpack(KEYS, 1, count))}

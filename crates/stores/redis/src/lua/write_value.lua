-- Writes a value in a cluster, unless it comes too late by this server's clock.
--
-- KEYS: the version.
-- ARGV: the value; the latest time (20 digits); 1 if the value passes in full memory; then options of `SET`.
local now = redis.call('TIME')
if string.format('%011d%06d000', tonumber(now[1]), tonumber(now[2])) > ARGV[2] then
    return redis.error_reply('TOOLATE the key may have been deleted and forgotten since')
end
if ARGV[3] == '1' then
    -- A server with full memory lets a script continue if the script's first write is a deletion, even one that fails.
    redis.pcall('HDEL', KEYS[1], '')
end
return redis.call('SET', KEYS[1], ARGV[1], unpack(ARGV, 4))

-- Writes a value in a cluster, unless it comes too late by this server's clock.
--
-- KEYS: the version.
-- ARGV: the value; the latest time (20 digits).
local now = redis.call('TIME')
if string.format('%011d%06d000', tonumber(now[1]), tonumber(now[2])) > ARGV[2] then
    return redis.error_reply('TOOLATE the key may have been deleted and forgotten since')
end
return redis.call('SET', KEYS[1], ARGV[1])

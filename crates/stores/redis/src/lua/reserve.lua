-- Makes room for a large value, unless its transaction id has an outcome. The value follows with `SET ... XX`, which writes
-- nothing without this room.
--
-- KEYS: outcomes, the version.
-- ARGV: id.
if not redis.call('HGET', KEYS[1], ARGV[1]) and redis.call('EXISTS', KEYS[2]) == 0 then
    redis.call('SET', KEYS[2], '')
end
return 0

-- Writes the values of a commit that may have been sent before, unless its id has an outcome. Otherwise a value that was
-- collected in the meantime would come back.
--
-- KEYS: outcomes; then the versions.
-- ARGV: id; then the values.
if not redis.call('HGET', KEYS[1], ARGV[1]) then
    for place = 2, #KEYS do
        redis.call('MSET', KEYS[place], ARGV[place])
    end
end
return {ok = 'OK'}

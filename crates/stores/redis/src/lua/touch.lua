-- Writes an empty value, and returns the outcome of an id, if it has one. A replica that has this write also has all
-- earlier writes, and so the outcome.
--
-- A server with full memory lets a script continue if the script's first write is a deletion.
--
-- KEYS: a key that nothing else uses, outcomes.
-- ARGV: id.
redis.call('UNLINK', KEYS[1])
redis.call('SET', KEYS[1], '')
return redis.call('HGET', KEYS[2], ARGV[1])

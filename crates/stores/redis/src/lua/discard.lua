-- Deletes the versions of a commit that was not made, unless another copy of its request has made the commit since.
-- Returns the number of versions that existed.
--
-- KEYS: outcomes; then the versions.
-- ARGV: id, the outcome that the commit would store.
if redis.call('HGET', KEYS[1], ARGV[1]) == ARGV[2] then
    return 0
end
local deleted = 0
for first = 2, #KEYS, 500 do
    deleted = deleted + redis.call('UNLINK', unpack(KEYS, first, math.min(first + 499, #KEYS)))
end
return deleted

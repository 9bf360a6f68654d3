-- Deletes the summaries of commits whose records are gone.
--
-- KEYS: outcomes, summaries.
-- ARGV: the versions of the commits.
for _, head in ipairs(ARGV) do
    if not has_record(KEYS[1], head) then
        redis.call('UNLINK', ends_of(KEYS[2], head))
        redis.call('HDEL', KEYS[2], head)
    end
end
return 0

-- Adds the versions of new commits to the sorted set of all versions. Returns 1 if more may be left. `version_set.rs` explains
-- the members.
--
-- KEYS: outcomes, log, the sorted set, the number of the last log entry that is in it, the common beginning of the keys of
-- all versions.
-- ARGV: most steps.
local is_behind = walk_log(KEYS[1], KEYS[2], KEYS[4], ARGV[1], function(head)
    local member = member_suffix(head)
    local name = version_name('', '', head)
    return function(key)
        if redis.call('EXISTS', KEYS[5] .. key .. name) == 1 then
            redis.call('ZADD', KEYS[3], 0, key .. member)
        end
    end
end)
return is_behind and 1 or 0

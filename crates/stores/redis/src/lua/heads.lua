-- Stores newer latest versions of keys. Returns three lists: the keys whose commits are lost, the keys that a
-- sweep has forgotten, and the keys that the caller must check again.
--
-- On a single server, the script only stores a latest version whose commit exists. A server that came back without
-- its last writes must not get latest versions of commits that it has lost. The id of such a commit may have
-- another outcome by now. A key without a latest version only gets one whose value exists: a sweep may have
-- forgotten the key.
--
-- In a cluster, the caller has checked both. Its check of the values counts only if no key was forgotten since.
--
-- KEYS on a single server: latest versions, outcomes, and the common beginning of the keys of all versions.
-- KEYS in a cluster: latest versions, the counter of forgotten keys; with claims also the set of all keys. A failover
-- may have taken a key from it.
-- ARGV: in a cluster the counter before the caller's check, or else nothing; then keys, each followed by its latest
-- version and the id of the commit. Lua limits how many values it can pass to one call.
local keys, is_single = {}, ARGV[1] == ''
for i = 2, #ARGV, 3 do
    keys[#keys + 1] = ARGV[i]
end
local is_outdated = not is_single and (redis.call('MGET', KEYS[2])[1] or '0') ~= ARGV[1]
local known, newer, lost = redis.call('HMGET', KEYS[1], unpack(keys)), {}, {}
local forgotten, unchecked, committed = {}, {}, {}
local function is_committed(id, head)
    if committed[head] == nil then
        committed[head] = read_commit(redis.call('HGET', KEYS[2], id) or '', true) == head
    end
    return committed[head]
end
for i = 1, #keys do
    local old, head, id = known[i], ARGV[3 * i], ARGV[3 * i + 1]
    if not old or old ~= head and (old < string.sub(head, 1, 20) or is_older_writer(old, head)) then
        if is_single and not is_committed(id, head) then
            lost[#lost + 1] = keys[i]
        elseif not old and is_single
            and redis.call('EXISTS', version_name(KEYS[3], keys[i], head)) == 0 then
            forgotten[#forgotten + 1] = keys[i]
        elseif not old and is_outdated then
            unchecked[#unchecked + 1] = keys[i]
        else
            newer[#newer + 1] = keys[i]
            newer[#newer + 1] = head
        end
    end
end
if #newer > 0 then
    -- A server with full memory lets a script continue if the script's first write is a deletion. Without
    -- latest versions, nothing on such a server could be collected. No key is empty.
    redis.call('HDEL', KEYS[1], '')
    if KEYS[3] and not is_single then
        for i = 1, #newer, 2 do
            redis.call('ZADD', KEYS[3], 0, newer[i])
        end
    end
    redis.call('HSET', KEYS[1], unpack(newer))
end
return {lost, forgotten, unchecked}

-- Stores newer latest versions of keys. Returns two lists: the keys whose commits are lost, and the keys that a
-- sweep has forgotten.
--
-- KEYS: latest versions; on a single server also outcomes, and the common beginning of the keys of all versions.
-- In a cluster with claims, the second and last one is the set of all keys. A failover may have taken a key from it.
-- With outcomes, the script only stores a latest version whose commit exists. A server that came back without
-- its last writes must not get latest versions of commits that it has lost. The id of such a commit may have
-- another outcome by now. A key without a latest version only gets one whose value exists: a sweep may have
-- forgotten the key.
-- ARGV: keys, each followed by its latest version and the id of the commit. Lua limits how many values it can
-- pass to one call.
local keys = {}
for i = 1, #ARGV, 3 do
    keys[#keys + 1] = ARGV[i]
end
local known, newer, lost = redis.call('HMGET', KEYS[1], unpack(keys)), {}, {}
local forgotten, committed = {}, {}
local function is_committed(id, head)
    if committed[head] == nil then
        committed[head] = read_commit(redis.call('HGET', KEYS[2], id) or '', true) == head
    end
    return committed[head]
end
for i = 1, #keys do
    local old, head, id = known[i], ARGV[3 * i - 1], ARGV[3 * i]
    if not old or old ~= head and (old < string.sub(head, 1, 20) or is_older_writer(old, head)) then
        if KEYS[3] and not is_committed(id, head) then
            lost[#lost + 1] = keys[i]
        elseif not old and KEYS[3]
            and redis.call('EXISTS', version_name(KEYS[3], keys[i], head)) == 0 then
            forgotten[#forgotten + 1] = keys[i]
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
    if #KEYS == 2 then
        for i = 1, #newer, 2 do
            redis.call('ZADD', KEYS[2], 0, newer[i])
        end
    end
    redis.call('HSET', KEYS[1], unpack(newer))
end
return {lost, forgotten}

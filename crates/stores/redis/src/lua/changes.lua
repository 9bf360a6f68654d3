-- Notes which keys of the queue have changed, for the ready lists. The work does not depend on the number of groups. These keys
-- follow the common beginning `lists`:
--
-- - `noted`: the number of the log entry up to which all commits are noted. It is missing while there is no list.
-- - `messages:TOPIC`: the changed messages of a topic that has lists. Each score is a new value of the counter `position`.
-- - `readers:TOPIC`: the groups with a list. The score is the position up to which the list has taken the messages in.
-- - `changes:TOPIC/GROUP`: the changes that concern only one list. The score is the kind, and the member is the kind and the name.
-- - `list:TOPIC/GROUP`: the record of a list; see `lists.lua`.

-- The kinds of changes, in the order in which a list takes them in.
local OF_MESSAGE, OF_HOLD, OF_HISTORY = '1', '2', '3'

-- The kind of a change, its topic, its group if it concerns only one, and its name.
local function change_of(key)
    local topic, id = string.match(key, '^_aft%.messages/([^/.]+)[^/]*/(.*)$')
    if topic then
        return OF_MESSAGE, topic, nil, id
    end
    local group, history
    topic, id, group, history = string.match(key, '^_aft%.acknowledged/([^/.]+)[^/]*/([^/]*)/([^/.]*)(.*)$')
    if topic then
        return history == '' and OF_MESSAGE or OF_HISTORY, topic, group, id
    end
    topic, group, id = string.match(key, '^_aft%.groups/%.state/([^/]+)/([^/]+)/([km]/.*)$')
    return topic and OF_HOLD, topic, group, id
end

-- Returns the function that notes a written key. It does no harm to note a key twice.
local function change_writer(lists)
    local known = {}
    local function exists(name)
        known[name] = known[name] or redis.call('EXISTS', lists .. name)
        return known[name] == 1
    end
    return function(key)
        local kind, topic, group, name = change_of(key)
        if group and exists('list:' .. topic .. '/' .. group) then
            redis.call('ZADD', lists .. 'changes:' .. topic .. '/' .. group, kind, kind .. name)
        elseif kind and not group and exists('readers:' .. topic) then
            redis.call('ZADD', lists .. 'messages:' .. topic, redis.call('INCR', lists .. 'position'), name)
        end
    end
end

-- Notes the commit with the log entry `number`, if all up to the `previous` one are noted. Sidecars before 0.6.0 note nothing, and
-- this function may fail. The next pick then finds the gap, and notes all commits from there on.
local function note_commit(lists, previous, number, outcome, written)
    if tonumber(redis.call('MGET', lists .. 'noted')[1] or '') ~= previous then
        return
    end
    local function names(prefix)
        return string.find(outcome, prefix, 9, true)
    end
    if names('_aft.messages/') or names('_aft.acknowledged/') or names('_aft.groups/.state/') then
        local note = change_writer(lists)
        for _, key in ipairs(written or select(2, read_commit(outcome))) do
            note(key)
        end
    end
    redis.call('SET', lists .. 'noted', number)
end

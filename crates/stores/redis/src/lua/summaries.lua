-- The summaries of large commits; see `summaries.rs`.

-- The hash with the ends of a commit's values. `head` is the commit's version as `heads` contains it.
local function ends_of(summaries, head)
    return summaries .. ':' .. head
end

-- Returns a function that finds the summary of a version, and the end of its value for a key as 20 digits or an empty text. The
-- function returns nil unless the summary is complete.
local function summary_reader(summaries)
    local known = {}
    return function(head, key)
        if known[head] == nil then
            local summary = redis.call('HGET', summaries, head)
            local count = tonumber(string.match(summary or '', '^(%d+) ') or '')
            local is_complete = count == 0 or count and count == redis.call('HLEN', ends_of(summaries, head))
            known[head] = is_complete and {text = summary, has_ends = count > 0} or false
        end
        if known[head] then
            return known[head].text, known[head].has_ends and redis.call('HGET', ends_of(summaries, head), key) or ''
        end
    end
end


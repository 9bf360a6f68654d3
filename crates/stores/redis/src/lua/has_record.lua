-- Whether the commit of this version has its record, with the write set.
local function has_record(outcomes, head)
    local outcome = redis.call('HGET', outcomes, string.match(head, '/([^.]*)') or '') or ''
    return read_commit(outcome, true) == head and next_key(outcome, 9) ~= nil
end


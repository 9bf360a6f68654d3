-- Reads a page of the log. Returns two lists. The first list contains:
-- - the number of the last entry that the script read,
-- - 1 if more entries follow,
-- - 1 if the log has entries with numbers that no commit can get.
-- The second list contains the outcomes of the entries.
--
-- The script skips entries with impossible numbers. It only looks for them when it reads from the beginning
-- of the log.
--
-- KEYS: outcomes, log.
-- ARGV: the number after which to start, most entries, most bytes, the writer whose outcomes are left out.
local too_large = '9007199254740992' -- 2^53: above it, a score cannot hold every integer.
local entries = redis.call('ZRANGEBYSCORE', KEYS[2], '(' .. ARGV[1], '(' .. too_large,
    'WITHSCORES', 'LIMIT', 0, ARGV[2])
local numbers, outcomes, bytes = {tonumber(ARGV[1]), 0, 0}, {}, 0
if ARGV[1] == '0' then
    numbers[3] = #redis.call('ZRANGEBYSCORE', KEYS[2], too_large, '+inf', 'LIMIT', 0, 1)
end
for i = 1, #entries, 2 do
    if bytes >= tonumber(ARGV[3]) then
        numbers[2] = 1
        return {numbers, outcomes}
    end
    local outcome = redis.call('HGET', KEYS[1], entries[i])
    if outcome and string.sub(outcome, 1, 8) ~= ARGV[4] then
        outcomes[#outcomes + 1] = outcome
    end
    -- An outcome that is left out has taken the server's time as well.
    bytes = bytes + #(outcome or '')
    -- A Redis reply only holds the integer part of a Lua number.
    numbers[1] = tonumber(entries[i + 1])
end
if #entries == 2 * tonumber(ARGV[2]) then
    numbers[2] = 1
end
return {numbers, outcomes}

-- Returns a list for each version: the summary of its commit and the end of its value, or nothing.
--
-- KEYS: summaries.
-- ARGV: keys, each followed by its version.
local summary_of, found = summary_reader(KEYS[1]), {}
for i = 1, #ARGV, 2 do
    found[#found + 1] = {summary_of(ARGV[i + 1], ARGV[i])}
end
return found

-- The Redis key of a version. `head` is the version as `heads` contains it, and `versions` is the common
-- beginning of the keys of all versions.
local function version_name(versions, key, head)
    return versions .. key .. '/' .. string.gsub(head, '^0*(%d)', '%1')
end

-- What follows the key in a member of the sorted set of all versions; see `version_set.rs`.
local function member_suffix(head)
    local function invert(character)
        return string.char(255 - string.byte(character))
    end
    return '\255' .. string.gsub(head, '.', invert) .. '\255'
end

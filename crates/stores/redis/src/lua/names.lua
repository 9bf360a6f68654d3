-- The Redis key of a version. `head` is the version as `heads` contains it, and `versions` is the common
-- beginning of the keys of all versions.
local function version_name(versions, key, head)
    return versions .. key .. '/' .. string.gsub(head, '^0*(%d)', '%1')
end

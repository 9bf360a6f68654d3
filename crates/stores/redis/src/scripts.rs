//! The Lua scripts. The server runs each script atomically.
//!
//! The store calls a script by its hash. A server that does not know the script gets its text: the server was
//! restarted, or is a replica that took over.

/// A script of the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Script {
    /// Stores a commit as the outcome of its id, with its log entry.
    Commit,
    /// The same for a commit with guards.
    Guarded,
    /// Replaces the claims on a key that have not changed meanwhile.
    Claim,
    /// Stores an outcome that has no log entry.
    Settle,
    /// Stores newer latest versions.
    LatestVersions,
    /// Replaces the value of a field that has not changed meanwhile.
    Replace,
    /// Forgets keys without a value.
    ForgetKeys,
    /// Lists keys in order.
    List,
    /// Reads a page of the commit log.
    Page,
    /// Deletes old outcomes.
    Expire,
    /// Deletes the log entry and the write set of a collected commit.
    Forget,
    /// Reads an outcome and writes an empty value, so that `WAIT` covers the outcome.
    Touch,
    /// Measures values, and reads small ones.
    Values,
    /// Adds the versions of new commits to the set of all versions.
    AddVersions,
    /// Deletes versions, also from that set.
    RemoveVersions,
    /// Reads latest versions with their records and small values.
    Latest,
    /// Deletes the versions of a commit that is not the outcome of its id.
    Discard,
    /// Stores a record of the horizon.
    Horizon,
    /// Writes a value in a cluster.
    WriteValue,
    /// Takes messages from a ready list.
    Pick,
    /// Stores the summary of a large commit.
    Summarize,
    /// Reads the summaries for versions.
    ReadSummaries,
    /// Deletes the summaries of collected commits.
    DropSummaries,
    /// Reads which commits have a summary, and the latest versions of keys.
    Survey,
}

impl Script {
    /// All scripts, each at its own place.
    pub const ALL: [Self; 24] = [
        Self::Commit,
        Self::Guarded,
        Self::Claim,
        Self::Settle,
        Self::LatestVersions,
        Self::Replace,
        Self::ForgetKeys,
        Self::List,
        Self::Page,
        Self::Expire,
        Self::Forget,
        Self::Touch,
        Self::Values,
        Self::AddVersions,
        Self::RemoveVersions,
        Self::Latest,
        Self::Discard,
        Self::Horizon,
        Self::WriteValue,
        Self::Pick,
        Self::Summarize,
        Self::ReadSummaries,
        Self::DropSummaries,
        Self::Survey,
    ];

    /// The script in Lua. Functions that several scripts use are in front of it.
    pub fn text(self) -> &'static str {
        match self {
            Self::Commit => concat!(
                include_str!("lua/record.lua"),
                include_str!("lua/names.lua"),
                include_str!("lua/ended.lua"),
                include_str!("lua/changes.lua"),
                include_str!("lua/payloads.lua"),
                include_str!("lua/fields.lua"),
                include_str!("lua/decide.lua"),
                include_str!("lua/late.lua"),
                include_str!("lua/floors.lua"),
                include_str!("lua/commit.lua")
            ),
            Self::Guarded => concat!(
                include_str!("lua/record.lua"),
                include_str!("lua/names.lua"),
                include_str!("lua/ended.lua"),
                include_str!("lua/changes.lua"),
                include_str!("lua/payloads.lua"),
                include_str!("lua/fields.lua"),
                include_str!("lua/decide.lua"),
                include_str!("lua/raise.lua"),
                include_str!("lua/index_last.lua"),
                include_str!("lua/late.lua"),
                include_str!("lua/floors.lua"),
                include_str!("lua/index.lua"),
                include_str!("lua/range.lua"),
                include_str!("lua/guarded.lua")
            ),
            Self::Claim => include_str!("lua/claim.lua"),
            Self::Settle => concat!(include_str!("lua/late.lua"), include_str!("lua/settle.lua")),
            Self::LatestVersions => {
                concat!(
                    include_str!("lua/raise.lua"),
                    include_str!("lua/names.lua"),
                    include_str!("lua/record.lua"),
                    include_str!("lua/heads.lua")
                )
            }
            Self::Replace => include_str!("lua/replace.lua"),
            Self::ForgetKeys => concat!(
                include_str!("lua/record.lua"),
                include_str!("lua/fields.lua"),
                include_str!("lua/floors.lua"),
                include_str!("lua/forget_keys.lua")
            ),
            Self::List => concat!(
                include_str!("lua/raise.lua"),
                include_str!("lua/names.lua"),
                include_str!("lua/record.lua"),
                include_str!("lua/index.lua"),
                include_str!("lua/summaries.lua"),
                include_str!("lua/look_up.lua"),
                include_str!("lua/list.lua")
            ),
            Self::Page => include_str!("lua/page.lua"),
            Self::Expire => include_str!("lua/expire.lua"),
            Self::Forget => include_str!("lua/forget.lua"),
            Self::Touch => include_str!("lua/touch.lua"),
            Self::Values => include_str!("lua/values.lua"),
            Self::AddVersions => concat!(
                include_str!("lua/raise.lua"),
                include_str!("lua/names.lua"),
                include_str!("lua/record.lua"),
                include_str!("lua/index.lua"),
                include_str!("lua/add_versions.lua")
            ),
            Self::RemoveVersions => include_str!("lua/remove_versions.lua"),
            Self::Horizon => include_str!("lua/horizon.lua"),
            Self::WriteValue => include_str!("lua/write_value.lua"),
            Self::Pick => concat!(
                include_str!("lua/raise.lua"),
                include_str!("lua/names.lua"),
                include_str!("lua/record.lua"),
                include_str!("lua/index.lua"),
                include_str!("lua/ended.lua"),
                include_str!("lua/summaries.lua"),
                include_str!("lua/look_up.lua"),
                include_str!("lua/changes.lua"),
                include_str!("lua/lists.lua"),
                include_str!("lua/ready_list.lua"),
                include_str!("lua/pick.lua")
            ),
            Self::Summarize => concat!(
                include_str!("lua/raise.lua"),
                include_str!("lua/names.lua"),
                include_str!("lua/record.lua"),
                include_str!("lua/index.lua"),
                include_str!("lua/summaries.lua"),
                include_str!("lua/has_record.lua"),
                include_str!("lua/summarize.lua")
            ),
            Self::ReadSummaries => {
                concat!(include_str!("lua/summaries.lua"), include_str!("lua/read_summaries.lua"))
            }
            Self::DropSummaries => concat!(
                include_str!("lua/record.lua"),
                include_str!("lua/index.lua"),
                include_str!("lua/summaries.lua"),
                include_str!("lua/has_record.lua"),
                include_str!("lua/drop_summaries.lua")
            ),
            Self::Survey => concat!(include_str!("lua/fields.lua"), include_str!("lua/survey.lua")),
            Self::Discard => include_str!("lua/discard.lua"),
            Self::Latest => concat!(
                include_str!("lua/raise.lua"),
                include_str!("lua/names.lua"),
                include_str!("lua/record.lua"),
                include_str!("lua/index.lua"),
                include_str!("lua/summaries.lua"),
                include_str!("lua/look_up.lua"),
                include_str!("lua/latest.lua")
            ),
        }
    }
}

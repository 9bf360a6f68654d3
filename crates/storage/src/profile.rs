//! What a store can do. A node adapts to the profile of its store.

use std::time::Duration;

use aft_core::Timestamp;

use super::GuardSupport;

/// Default pause between two complete sweeps of a store.
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);

/// What a store can do. The profile stays the same as long as the store is open.
///
/// The default is the profile of a store that only keeps commits. A backend names what it adds:
///
/// ```
/// # use aft_storage::Profile;
/// let profile = Profile { is_shared: true, collects_garbage: true, ..Profile::default() };
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Profile {
    /// Whether other processes may append to the commit log while this one runs.
    pub is_shared: bool,
    /// Whether the log lists commits in the order in which they were decided. If `false`, the log as a whole has no
    /// defined order.
    pub log_is_in_order: bool,
    /// Whether the log may repeat commits that a reader has already passed. Such a log may also list collected commits
    /// for some time.
    pub log_repeats_commits: bool,
    /// Whether this store collects garbage. If `true`, the store implements
    /// [`latest_versions`](super::Storage::latest_versions), [`collect`](super::Storage::collect),
    /// [`sweep`](super::Storage::sweep) and [`usage`](super::Storage::usage). If `false`, nodes keep the whole version
    /// index in memory and delete nothing.
    pub collects_garbage: bool,
    /// Whether other programs read and write user keys in this store as plain keys. If `false`, nodes do not call
    /// [`publish`](super::Storage::publish) and [`plain_values`](super::Storage::plain_values).
    pub has_plain_keys: bool,
    /// How long a process should wait after its start before it calls
    /// [`recover_dead_logs`](super::Storage::recover_dead_logs). Writes of a dead process may still arrive during this
    /// time, and could leave garbage behind. No guarantee depends on this delay. `None` means that no writes were under
    /// way when the earlier process ended.
    pub write_delay_max: Option<Duration>,
    /// For a store that belongs to one node: the time before which the store may have forgotten outcomes, as known at
    /// its start. Outcomes of transaction ids that were generated before this time may be missing.
    ///
    /// The machine's clock alone cannot give this time, because the clock may have been set back since then.
    pub forgotten_before: Timestamp,
    /// Whether the store can list its keys in order.
    pub lists_keys: bool,
    /// What the store can check when it decides a commit.
    pub guards: GuardSupport,
    /// Whether the store as a rule decides commits in the order of their calls, and takes a commit again that
    /// [came too early](super::Guards::is_exact). A node may then send a commit before the one that it relies on is confirmed.
    pub chains_commits: bool,
    /// Whether the store has [`commit_as_latest`](super::Storage::commit_as_latest). A node that follows no log then need not look
    /// up the keys that it overwrites.
    pub checks_latest: bool,
    /// Whether a node's version index is only a cache: the store finds [older versions](super::Storage::older_versions), and has a
    /// [collector](super::Storage::follow_log) for the garbage that nodes do not see.
    pub index_is_cache: bool,
    /// Default pause between two complete sweeps of the store. An operator can set another pause.
    pub sweep_interval: Duration,
}

impl Default for Profile {
    fn default() -> Self {
        Self {
            is_shared: false,
            log_is_in_order: true,
            log_repeats_commits: false,
            collects_garbage: false,
            has_plain_keys: false,
            write_delay_max: None,
            forgotten_before: Timestamp::default(),
            lists_keys: false,
            guards: GuardSupport::Nothing("this store only keeps commits"),
            chains_commits: false,
            checks_latest: false,
            index_is_cache: false,
            sweep_interval: SWEEP_INTERVAL,
        }
    }
}

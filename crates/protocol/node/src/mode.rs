//! How a node knows the commits of its store. Each difference between the modes is a method here, named for its reason.

/// The mode of a node. It follows from the store and from the way in which the node runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// The node follows the log. The store knows at most the latest version of a key, so the index keeps all older ones.
    FullIndex,
    /// The node follows the log, and the store finds any version. So the index is only a cache.
    IndexAsCache,
    /// The node is ephemeral, and shares its store. It follows no log, and asks the store for each read.
    NoLog,
}

impl Mode {
    /// Whether log scans and gossip bring the commits of other processes.
    pub fn hears_of_commits(self) -> bool {
        self != Self::NoLog
    }

    /// Whether an entry of the index serves only the request that has looked it up. No later one could know that it is still the
    /// latest, so a read never lags behind the store.
    pub fn looks_up_each_read(self) -> bool {
        self == Self::NoLog
    }

    /// Whether the driver answers each wish for a log scan with a [check-in](aft_storage::Storage::check_in), which brings no
    /// commits.
    pub fn checks_in(self) -> bool {
        self == Self::NoLog
    }

    /// Whether the node may be frozen between two events, while its elapsed time stands still.
    pub(crate) fn may_be_frozen(self) -> bool {
        self == Self::NoLog
    }

    /// Whether the node can be expected to outlast a grace period, a sweep and the time for which outcomes are kept.
    pub(crate) fn lives_long(self) -> bool {
        self != Self::NoLog
    }

    /// Whether the store has all that the index has: older versions, and values together with latest versions.
    pub fn store_answers_alone(self) -> bool {
        self != Self::FullIndex
    }
}

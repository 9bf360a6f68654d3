//! Restrictions under which a server refuses some commands. A script may fail half way then.
//!
//! Some restrictions hold for one request, others for seconds.

use aft_store_redis::{Command, Reply};
use fastrand::Rng;

use super::Settings;

/// Why the server refuses some commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Restriction {
    /// The memory is full.
    Full,
    /// The server has become a replica.
    Replica,
    /// The server reads its data after a start.
    Loading,
    /// The server would evict data.
    Evicting,
    /// The server has forgotten all scripts.
    Scriptless,
    /// The user may not run this command.
    Denied(&'static str),
    /// The server sends this error in place of every reply, and executes nothing.
    Error(&'static str),
}

/// The commands that change something.
const WRITES: [&str; 9] =
    ["EVALSHA", "HDEL", "HSET", "HSETNX", "INCR", "MSET", "UNLINK", "ZADD", "ZREM"];
const ERRORS: [&str; 4] = [
    "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.",
    "MISCONF Redis is configured to save RDB snapshots, but it is currently not able to persist on disk.",
    "NOREPLICAS Not enough good replicas to write.",
    "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.",
];

impl Restriction {
    pub fn draw(rng: &mut Rng) -> Self {
        match rng.u32(0..10) {
            0..=1 => Self::Full,
            2 => Self::Replica,
            3 => Self::Loading,
            4 => Self::Evicting,
            5 => Self::Scriptless,
            6..=7 => Self::Denied(WRITES[rng.usize(0..WRITES.len())]),
            _ => Self::Error(ERRORS[rng.usize(0..ERRORS.len())]),
        }
    }

    /// Name of the restriction in the counts of a report.
    pub fn label(self) -> &'static str {
        match self {
            Self::Full => "redis: memory is full",
            Self::Replica => "redis: is a replica",
            Self::Loading => "redis: loads its data",
            Self::Evicting => "redis: evicts data",
            Self::Scriptless => "redis: has forgotten its scripts",
            Self::Denied(_) => "redis: denies a command",
            Self::Error(_) => "redis: answers with an error",
        }
    }

    /// Applies the restriction to the settings. The user lacks the right to at most one command: a script can undo its
    /// first writes after an error only if it may delete.
    pub fn apply(self, settings: &mut Settings) {
        match self {
            Self::Full => settings.is_full = true,
            Self::Replica => settings.is_replica = true,
            Self::Loading => settings.is_loading = true,
            Self::Evicting => settings.evicts = true,
            Self::Denied(command) if settings.denied.is_empty() => {
                settings.denied.insert(command.to_owned());
            }
            Self::Denied(_) | Self::Scriptless | Self::Error(_) => {}
        }
    }

    /// The replies to these commands, if the server executes none of them.
    pub fn replies(self, commands: &[Command]) -> Option<Vec<Reply>> {
        let Self::Error(text) = self else { return None };
        Some(vec![Reply::Error(text.to_owned()); commands.len()])
    }
}

/// The restriction that holds at present.
#[derive(Debug, Default)]
pub(super) struct Condition {
    restriction: Option<Restriction>,
    /// Time of the next change, in nanoseconds since the Unix epoch.
    until_ns: u64,
    has_ended: bool,
}

/// Longest time of a restriction in nanoseconds.
const RESTRICTED_MAX_NS: u64 = 4_000_000_000;
/// Longest time without a restriction in nanoseconds.
const FREE_MAX_NS: u64 = 60_000_000_000;

impl Condition {
    /// The restriction at this time.
    pub fn at(&mut self, now_ns: u64, rng: &mut Rng) -> Option<Restriction> {
        if now_ns >= self.until_ns && !self.has_ended {
            let begins = self.until_ns > 0 && self.restriction.is_none();
            self.restriction = begins.then(|| Restriction::draw(rng));
            let most = if begins { RESTRICTED_MAX_NS } else { FREE_MAX_NS };
            self.until_ns = now_ns + rng.u64(1..most);
        }
        self.restriction
    }

    /// Ends all restrictions for good.
    pub fn end(&mut self) {
        (self.restriction, self.has_ended) = (None, true);
    }
}

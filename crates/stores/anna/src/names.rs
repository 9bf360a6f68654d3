//! The names of the sidecar's objects in Anna.
//!
//! Anna has one flat namespace, which also contains the user keys as they are. Anna's disk tier loses objects whose
//! names contain a slash or are too long. Therefore the names of the sidecar's objects
//! - begin with [`RESERVED`],
//! - contain no slash, and
//! - stay far below 255 bytes.
//!
//! Only the names of a key's latest version, initial value and claims contain a user key. There the key is escaped, so
//! that no two keys share a name. Versions are found through the attempt that wrote them, so user keys may have any
//! length and contain any characters.

use std::fmt::Write;

use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use aft_core::{AttemptId, Key, TransactionId};

/// Common prefix of the names of the sidecar's objects. A user key with this prefix works, but the sidecar does not
/// publish its values as plain values.
pub const RESERVED: &str = "aft~";

/// The set of all nodes that ever had a log in this store.
pub(super) const NODES: &str = "aft~nodes";

/// The number of the store's format (the object's timestamp).
pub(super) const FORMAT: &str = aft_anna::FORMAT_KEY;
/// The greatest number of replicas that a sidecar with a quorum has seen.
pub(super) const REPLICAS: &str = "aft~replicas";

/// The record of the horizon.
pub(super) const HORIZON: &str = "aft~horizon";

/// The store's identity.
pub(super) const IDENTITY: &str = "aft~identity";

/// Exists if a sidecar has met a value of another program.
pub(super) const FOREIGN: &str = "aft~foreign";

/// A counter (the object's timestamp) that each writer raises.
pub(super) const CHANGES: &str = "aft~changes";

/// The set of the numbers that incarnations have applied for, to make their ballots for claims unique.
pub(super) const PROPOSERS: &str = "aft~proposers";

const CLAIMS: &str = "aft~c~";
const CLAIMS_PROMISE: &str = "aft~q~";
const OUTCOME: &str = "aft~o~";
const PROMISE: &str = "aft~b~";
const HEAD: &str = "aft~h~";
const INITIAL_VALUE: &str = "aft~i~";
const WITNESS: &str = "aft~x~";
const LEASE: &str = "aft~a~";
const SEAL: &str = "aft~s~";
const MAY_BE_RETIRED: &str = "aft~y~";
/// Marks the name of an incarnation that continues a retired one in the same process.
const CONTINUED: char = '+';
/// Number of watermarks for the ids of one period. A raised watermark costs the older running ids of that share a name.
const WATERMARKS: u64 = 16;
/// A period has 2^52 ns, about 52 days. An id from a clock that is years ahead must not raise the watermarks of today.
const PERIOD_BITS: u32 = 52;
/// Maximum length of the name of a latest-version object, in bytes. For a longer name, a hash replaces the key.
const HEAD_BYTES_MAX: usize = 200;

/// The outcome of a transaction id, with the values of its commit.
pub(super) fn outcome(id: &TransactionId) -> String {
    format!("{OUTCOME}{id}")
}

/// The highest ballot that was promised for a transaction id.
pub(super) fn promise(id: &TransactionId) -> String {
    format!("{PROMISE}{id}")
}

/// The watermark of a generated id: ids that were made at its time or later have no promise.
pub(super) fn watermark(id: &TransactionId) -> String {
    let period = period(id.created_ns().unwrap_or_default());
    watermark_of(period, xxh3_64(id.as_str().as_bytes()) % WATERMARKS)
}

/// The period of the watermarks for the ids that are made at a time.
pub(super) fn period(wall_ns: u64) -> u64 {
    wall_ns >> PERIOD_BITS
}

/// All watermarks of a period.
pub(super) fn watermarks(period: u64) -> impl Iterator<Item = String> {
    (0..WATERMARKS).map(move |share| watermark_of(period, share))
}

fn watermark_of(period: u64, share: u64) -> String {
    format!("aft~w~{period}~{share}")
}

/// Whether this is the name of a bucket of a log.
pub(super) fn is_log_bucket(name: &str) -> bool {
    name.starts_with("aft~l~")
}

/// Whether this is the name of the seal of a log.
pub(super) fn is_seal(name: &str) -> bool {
    name.starts_with(SEAL)
}

/// Whether this name is the first that a process writes when it continues after a retirement.
pub(super) fn begins_continued_log(name: &str) -> bool {
    name.starts_with(MAY_BE_RETIRED) && name.contains(CONTINUED)
}

/// The transaction id whose outcome has this name. `None` if this is no name of an outcome.
pub fn outcome_id(name: &str) -> Option<TransactionId> {
    TransactionId::parse(name.strip_prefix(OUTCOME)?).ok()
}

/// Whether this is the name of a promise object.
pub fn is_promise(name: &str) -> bool {
    name.starts_with(PROMISE)
}

/// Whether this is the name of a latest-version object.
pub fn is_head(name: &str) -> bool {
    name.starts_with(HEAD)
}

/// An out-of-line value: a value that is too large for the outcome object. `position` is the position of its key in the
/// write set.
pub(super) fn out_of_line_value(writer: &AttemptId, position: u32) -> String {
    format!("aft~v~{writer}~{position}")
}

/// The latest-version object of a key. The object also contains the key.
pub(super) fn head(key: &Key) -> String {
    of_key(HEAD, key)
}

/// The copy of the foreign value that the first publication of a key has overwritten.
pub(super) fn initial_value(key: &Key) -> String {
    of_key(INITIAL_VALUE, key)
}

/// Whether this is the name of such a copy.
pub fn is_initial_value(name: &str) -> bool {
    name.starts_with(INITIAL_VALUE)
}

/// The claims on a key.
pub(super) fn claims(key: &Key) -> String {
    of_key(CLAIMS, key)
}

/// The highest ballot that was promised for the claims on a key.
pub(super) fn claims_promise(key: &Key) -> String {
    of_key(CLAIMS_PROMISE, key)
}

/// Whether this is the name of the claims on a key.
pub fn is_claims(name: &str) -> bool {
    name.starts_with(CLAIMS)
}

/// All characters of the key except letters, digits and `-_.:` are escaped. For a long key, the name contains a hash.
fn of_key(prefix: &str, key: &Key) -> String {
    let mut name = format!("{prefix}k~");
    for byte in key.as_str().bytes() {
        if byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte) {
            name.push(char::from(byte));
        } else {
            // Writing to a string does not fail.
            let _ = write!(name, "%{byte:02x}");
        }
        if name.len() > HEAD_BYTES_MAX {
            return format!("{prefix}x~{:032x}", xxh3_128(key.as_str().as_bytes()));
        }
    }
    name
}

/// The set of all incarnations of a node.
pub(super) fn incarnations(node: &str) -> String {
    format!("aft~n~{node}")
}

/// The state of the logs of a node's incarnations (`NodeLogs`).
pub(super) fn node_logs(node: &str) -> String {
    format!("aft~g~{node}")
}

/// The lease object of a node: the incarnation that last claimed the node name.
pub(super) fn lease(node: &str) -> String {
    format!("{LEASE}{node}")
}

/// The node whose lease has this name. `None` if this is no name of a lease.
pub fn lease_holder(name: &str) -> Option<&str> {
    name.strip_prefix(LEASE)
}

/// A name under which nothing is ever stored. A read shows whether Anna answers for a new name.
pub(super) fn probe(log: &LogName, round: u64, number: usize) -> String {
    format!("aft~p~{log}~{round}~{number}")
}

/// An object that is never deleted, so its absence shows a loss of data.
pub(super) fn witness(number: u64) -> String {
    format!("{WITNESS}{number}")
}

/// Whether this is the name of a witness.
pub fn is_witness(name: &str) -> bool {
    name.starts_with(WITNESS)
}

/// Names a log: the node and the incarnation that write it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct LogName {
    pub(super) node: String,
    pub(super) incarnation: String,
}

impl std::fmt::Display for LogName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}~{}", self.node, self.incarnation)
    }
}

/// Names the buckets of a log, or those of its tombstones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ChainName {
    kind: char,
    pub(super) log: LogName,
}

impl ChainName {
    /// The object with this index.
    pub(super) fn bucket(&self, index: u64) -> String {
        format!("aft~{}~{}~{index}", self.kind, self.log)
    }

    /// The object that lists the rings (`Rings`).
    pub(super) fn rings(&self) -> String {
        format!("aft~r~{}~{}", self.kind, self.log)
    }
}

impl LogName {
    /// The log in which the owner of this one continues after that many retirements.
    pub(super) fn continued(&self, retirements: u64) -> Self {
        // The number comes first, because the end of the name says whether the incarnation claims keys.
        let incarnation = format!("{retirements}{CONTINUED}{}", self.incarnation);
        Self { node: self.node.clone(), incarnation }
    }

    /// The buckets of the log.
    pub(super) fn buckets(&self) -> ChainName {
        ChainName { kind: 'l', log: self.clone() }
    }

    /// A page of the names that calls have used (`plain/used_names.rs`).
    pub(super) fn used_names(&self, page: u64) -> String {
        format!("aft~u~{self}~{page}")
    }

    /// The object that exists if the log may be retired while its owner is only slow (`log/retire.rs`).
    pub(super) fn may_be_retired(&self) -> String {
        format!("{MAY_BE_RETIRED}{self}")
    }

    /// The object that exists once a successor has begun to take the log over, or the log is retired.
    pub(super) fn seal(&self) -> String {
        format!("{SEAL}{self}")
    }

    /// The object that contains the number of the log's first bucket.
    pub(super) fn first(&self) -> String {
        format!("aft~f~{}~{}", self.node, self.incarnation)
    }

    /// The buckets of the incarnation's tombstones (`garbage/tombstones.rs`).
    pub(super) fn tombstones(&self) -> ChainName {
        ChainName { kind: 'd', log: self.clone() }
    }

    /// The object that contains the number of the first tombstone bucket.
    pub(super) fn first_tombstones(&self) -> String {
        format!("aft~e~{}~{}", self.node, self.incarnation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use aft_core::id::NAME_BYTES_MAX;

    #[test]
    fn the_longest_names_are_short_and_without_slashes() {
        let base = "x".repeat(NAME_BYTES_MAX);
        let writer = AttemptId::parse(&format!("{base}.{}", "f".repeat(32))).unwrap();
        let log = LogName {
            node: "2001:db8::ffff:255.255.255.255:65535".into(),
            incarnation: "f".repeat(32),
        };
        let names = [
            outcome(&writer.transaction_id()),
            out_of_line_value(&writer, u32::MAX),
            log.buckets().bucket(u64::MAX),
            node_logs(&log.node),
            log.tombstones().bucket(u64::MAX),
            head(&Key::parse(&"/".repeat(64)).unwrap()),
            head(&Key::parse(&"/".repeat(65)).unwrap()),
            head(&Key::parse(&"k".repeat(1000)).unwrap()),
        ];
        for name in names {
            assert!(
                name.len() <= 255 && !name.contains('/') && name.starts_with(RESERVED),
                "{name}"
            );
        }
    }

    #[test]
    fn no_two_keys_share_a_head() {
        let texts = ["a", "a/", "a%2f", "a%", "A", "ä", "a~", " ", "|"];
        let mut names: Vec<_> = texts.iter().map(|text| head(&Key::parse(text).unwrap())).collect();
        names.extend(["k", "l"].map(|text| head(&Key::parse(&text.repeat(300)).unwrap())));
        names.sort();
        names.dedup();
        assert_eq!(names.len(), texts.len() + 2);
    }
}

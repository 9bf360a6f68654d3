//! Names of objects:
//!
//! | name | object |
//! | --- | --- |
//! | `o/<hh>/<transaction id>` | the outcome of a transaction id, with the small values of its commit (`StoredOutcome`) |
//! | `v/<hh>/<attempt>/<timestamp>.<position>` | an out-of-line value: a value that is too large for the outcome (`KeyValuePair`) |
//! | `v/<hh>/<attempt>/<timestamp>.record` | the record and the values of a commit that are too large for its outcome (`StoredOutcome`) |
//! | `v/<hh>/<attempt>/<timestamp>.<...>.<n>` | a further part of one of these objects, if the service limits their size |
//! | `l/<log>/<first>.<last>` | a segment of the commit log of one process, with the entries of these numbers (`LogSegment`) |
//! | `n/<log>` | the registration of a log, only with `LogListing::Each` |
//! | `h/<hash>` | the latest version of the key with this SHA-256, as the commit that wrote it (`TransactionRecord`) |
//! | `c/<hash>` | the claims on the key with this SHA-256, only in stores with claims (`KeyClaims`) |
//! | `d/<hash>` | the timestamp of the deletion after which the key with this SHA-256 has left the store, as text |
//! | `swept` | how far sweeps have completed the commits of dead writers, as text |
//! | `horizon` | the record of the horizon, as text |
//! | `identity` | the store's identity, as text |
//! | `format` | the number of this format, as text |
//! | `sweep` | the time and the position of the sweep, as JSON |
//! | `probe/<incarnation>`, `probe/<incarnation>.<race>` | written at each start, to check that the service honours conditions |
//!
//! User keys are part of no name, so they may contain any character. `<hh>` is a hash of the transaction id in two
//! hexadecimal digits. Services distribute their load by the first characters of names, and most transaction ids begin
//! with the time. Numbers and times have 16 hexadecimal digits, so that their names sort in the same order.

use sha2::{Digest, Sha256};
use xxhash_rust::xxh3::xxh3_64;

use aft_core::{AttemptId, Key, Timestamp, TransactionId, Version};

/// The object with the number of the store's format.
pub(crate) const FORMAT: &str = "format";
pub(crate) const HORIZON: &str = "horizon";
pub(crate) const IDENTITY: &str = "identity";
pub(crate) const SWEEP: &str = "sweep";
pub(crate) const OUTCOMES: &str = "o/";
pub(crate) const OUT_OF_LINE: &str = "v/";
pub(crate) const LOGS: &str = "l/";
pub(crate) const REGISTRATIONS: &str = "n/";
pub(crate) const LATEST_VERSIONS: &str = "h/";
pub(crate) const CLAIMS: &str = "c/";
pub(crate) const DELETION_MARKS: &str = "d/";
pub(crate) const SWEPT: &str = "swept";

pub(crate) fn outcome(id: &TransactionId) -> String {
    format!("{OUTCOMES}{}/{id}", spread(id))
}

/// Transaction id whose outcome has this name.
pub(crate) fn outcome_id(name: &str) -> Option<TransactionId> {
    TransactionId::parse(name.rsplit('/').next()?).ok()
}

/// Name of an out-of-line value. `position` is the position of the value's key in the write set.
pub(crate) fn out_of_line(version: &Version, position: u32) -> String {
    let Version { timestamp, writer } = version;
    format!(
        "{OUT_OF_LINE}{}/{writer}/{:016x}.{position}",
        spread(&writer.transaction_id()),
        timestamp.0
    )
}

/// Name of the record of a commit that is too large for its outcome.
pub(crate) fn record(version: &Version) -> String {
    let Version { timestamp, writer } = version;
    let spread = spread(&writer.transaction_id());
    format!("{OUT_OF_LINE}{spread}/{writer}/{:016x}.record", timestamp.0)
}

/// Name of part number `part` of an out-of-line object.
pub(crate) fn part(name: &str, part: usize) -> String {
    if part == 0 { name.to_owned() } else { format!("{name}.{part}") }
}

/// Version to which an out-of-line object belongs.
pub(crate) fn out_of_line_version(name: &str) -> Option<Version> {
    let (attempt, place) = name.strip_prefix(OUT_OF_LINE)?.split_once('/')?.1.split_once('/')?;
    let timestamp = u64::from_str_radix(place.split_once('.')?.0, 16).ok()?;
    Some(Version { timestamp: Timestamp(timestamp), writer: AttemptId::parse(attempt).ok()? })
}

/// The SHA-256 of a key, which stands for the key in names.
pub(crate) type KeyHash = [u8; 32];

pub(crate) fn key_hash(key: &Key) -> KeyHash {
    Sha256::digest(key.as_str().as_bytes()).into()
}

pub(crate) fn latest_version(key: &Key) -> String {
    latest_version_of_hash(&key_hash(key))
}

pub(crate) fn latest_version_of_hash(hash: &KeyHash) -> String {
    of_hash(LATEST_VERSIONS, hash)
}

pub(crate) fn claims(key: &Key) -> String {
    of_hash(CLAIMS, &key_hash(key))
}

pub(crate) fn deletion_mark(key: &Key) -> String {
    of_hash(DELETION_MARKS, &key_hash(key))
}

fn of_hash(prefix: &str, hash: &KeyHash) -> String {
    hash.iter().fold(prefix.to_owned(), |name, byte| format!("{name}{byte:02x}"))
}

/// The first half of the hash in the name of a claim object or of a latest version.
pub(crate) fn hashed_key(name: &str) -> Option<[u8; 16]> {
    let half = name.split_once('/')?.1.get(..32)?;
    u128::from_str_radix(half, 16).ok().map(u128::to_be_bytes)
}

pub(crate) fn probe(incarnation: u64) -> String {
    format!("probe/{incarnation:016x}")
}

/// Name of the object with which the process of a log tries a conditional deletion.
pub(crate) fn probe_of_deletions(log: &str) -> String {
    format!("probe/{log}")
}

/// Name of the log of a process: the incarnation, and the node's address for people.
pub(crate) fn log(incarnation: u64, node: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() || matches!(c, '.' | ':') { c } else { '-' };
    format!("{incarnation:016x}-{}", node.chars().map(plain).collect::<String>())
}

/// Name of the registration of a log.
pub(crate) fn registration(log: &str) -> String {
    format!("{REGISTRATIONS}{log}")
}

/// Common beginning of the names of a log's segments.
pub(crate) fn segments(log: &str) -> String {
    format!("{LOGS}{log}/")
}

pub(crate) fn segment(log: &str, first: u64, last: u64) -> String {
    format!("{LOGS}{log}/{first:016x}.{last:016x}")
}

/// Position in the listing of a log after which the segments from this number on follow.
pub(crate) fn before_segment(log: &str, number: u64) -> Option<String> {
    number.checked_sub(1).map(|previous| segment(log, previous, u64::MAX))
}

/// Log, first number and last number of a segment.
pub(crate) fn parse_segment(name: &str) -> Option<(&str, u64, u64)> {
    let (log, numbers) = name.strip_prefix(LOGS)?.split_once('/')?;
    let (first, last) = numbers.split_once('.')?;
    let number = |text: &str| u64::from_str_radix(text, 16).ok();
    Some((log, number(first)?, number(last)?)).filter(|(_, first, last)| first <= last)
}

fn spread(id: &TransactionId) -> String {
    format!("{:02x}", xxh3_64(id.as_str().as_bytes()) & 0xff)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_can_be_taken_apart_again() {
        let writer = AttemptId::parse("a-b:c_d.00ff").unwrap();
        let version = Version { timestamp: Timestamp(17), writer };
        assert_eq!(out_of_line_version(&out_of_line(&version, 3)), Some(version.clone()));
        let record = part(&record(&version), 7);
        assert_eq!(out_of_line_version(&record), Some(version.clone()));
        let id = version.writer.transaction_id();
        assert_eq!(outcome_id(&outcome(&id)), Some(id));
        let log = log(7, "[::1]/x:2");
        assert_eq!(parse_segment(&segment(&log, 1, 255)), Some((&log[..], 1, 255)));
        for name in ["", "l/", "l/log", "l/log/1", "l/log/2.1", "o/00/x"] {
            assert_eq!(parse_segment(name), None, "{name}");
        }
    }

    #[test]
    fn the_longest_names_are_short_enough() {
        let writer = AttemptId::parse(&format!("{}.{}", "i".repeat(128), "n".repeat(32))).unwrap();
        let version = Version { timestamp: Timestamp(u64::MAX), writer };
        assert!(out_of_line(&version, u32::MAX).len() < 300);
    }

    #[test]
    fn segments_sort_by_their_numbers() {
        let names = [segment("a", 1, 1), segment("a", 1, 9), segment("a", 255, 300)];
        assert!(names.is_sorted());
        assert_eq!(before_segment("a", 0), None);
        let before = before_segment("a", 255).unwrap();
        assert!(segment("a", 254, 254) < before && before < names[2]);
    }
}

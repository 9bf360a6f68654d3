//! Transaction ids and attempt ids.
//!
//! A *transaction id* names what a client wants done once, and has exactly one outcome. A client may choose any text as
//! an id. Therefore each id has a *name* that consists of few characters and contains no dot (`id/name.rs`).
//!
//! An *attempt* is one try at a transaction. Its id is `<name of the transaction id>.<nonce>`. So an attempt id never
//! equals the name of a transaction id, and a text can mean only one of the two. Buffers, reads and fencing belong to
//! the attempt. The outcome belongs to the transaction id.

mod name;

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use fastrand::Rng;
use uuid::fmt::Hyphenated;
use uuid::{Uuid, Variant};

/// The longest id that a client may choose, in bytes of UTF-8.
pub const ID_BYTES_MAX: usize = 256;
/// The longest name of a transaction id, in bytes.
pub const NAME_BYTES_MAX: usize = 128;
const NONCE_BYTES_MAX: usize = 32;
/// Nonce of the first attempt at an id that a node generated: the [`checked_nonce`] of 0.
const FIRST: &str = "00000000af7a77e5";
/// What releases up to 0.3.0 use in place of [`FIRST`]. Their commits and their running attempts keep this nonce. It has
/// no check bits, and programs number their own ids in this way. So in a start, `ID.0` is an id of its own.
const OLDER_FIRST: &str = "0";
/// Nonce that clients use to settle an id and learn its outcome, without naming an attempt.
const ASKING: &str = "ask";
/// Nonce that clients use to look up the outcome of an id. An id without an outcome stays open.
const LOOKING: &str = "look";
const NONCE_DIGITS: usize = 16;

/// A nonce: 32 random bits, and 32 check bits that follow from them. The check bits tell the id of an attempt from a
/// transaction id that only looks like one. Clients compute them, too: see `docs/api.md`.
fn checked_nonce(random: u32) -> String {
    let check = random.wrapping_mul(0x9E37_79B1).wrapping_add(0xAF7A_77E5);
    let bits = u64::from(random) << 32 | u64::from(check);
    let digit = |place| char::from(b"0123456789abcdef"[(bits >> (4 * place)) as usize % 16]);
    (0..NONCE_DIGITS).rev().map(digit).collect()
}

/// Replaces the last 16 bits of a UUID by bits that follow from the others. Stored data rely on this function.
fn with_check_bits(uuid: Uuid) -> Uuid {
    let rest = uuid.as_u128() >> 16;
    let check = rest.wrapping_mul(0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835) >> 112;
    Uuid::from_u128((rest << 16) | check)
}

/// Why a text is not a valid transaction id or attempt id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdError {
    /// The id is empty.
    #[error("the transaction id is empty")]
    Empty,
    /// The id is longer than [`ID_BYTES_MAX`], or the attempt id is longer than [`NAME_BYTES_MAX`] and a nonce.
    #[error("the transaction id has {0} bytes, at most {ID_BYTES_MAX} are allowed")]
    TooLong(usize),
    /// The id is not valid UTF-8.
    #[error("the transaction id is not UTF-8")]
    NotUtf8,
    /// The text contains characters that must be escaped, or invalid escapes.
    #[error(
        "{0:?} is not a valid name of a transaction id: write each byte other than letters, digits, '_', ':' and '-' as '=' and two upper-case hexadecimal digits"
    )]
    BadName(String),
    /// The text has a dot, but is not an attempt id that a node may have created.
    #[error(
        "{0:?} is not an attempt id: use the id that the start request returned; in a transaction id, write each dot as '=2E'"
    )]
    NoAttempt(String),
}

/// Names what a client wants done once. A transaction id has exactly one outcome.
///
/// The stored text may be that of an attempt id. The transaction id is then the part before the dot. So an attempt id
/// and its transaction id share their memory.
#[derive(Clone)]
pub struct TransactionId(Arc<str>);

/// Names one try at a [`TransactionId`].
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct AttemptId(Arc<str>);

impl TransactionId {
    /// Generates an id as a sidecar does: a UUID of version 7 that ends in 16 check bits.
    pub fn generate(wall_ns: u64, random: [u8; 10]) -> Self {
        let uuid = uuid::Builder::from_unix_timestamp_millis(wall_ns / 1_000_000, &random);
        let uuid = with_check_bits(uuid.into_uuid()).hyphenated();
        Self(Arc::from(&*uuid.encode_lower(&mut Uuid::encode_buffer())))
    }

    /// Whether the id has the form of [`generate`](Self::generate). A store may keep such ids in another way than the ids
    /// of callers. It must still give each id one outcome, because a caller's id may have this form, too.
    pub fn is_generated(&self) -> bool {
        let has_check_bits = |uuid: Uuid| uuid == with_check_bits(uuid);
        Uuid::try_parse(self.as_str()).is_ok_and(has_check_bits) && self.created_ns().is_some()
    }

    /// Creates the id that a client chose: any text of 1 to [`ID_BYTES_MAX`] bytes.
    pub fn of(id: &str) -> Result<Self, IdError> {
        match id.len() {
            0 => Err(IdError::Empty),
            1..=ID_BYTES_MAX => Ok(Self(name::of(id).into())),
            bytes => Err(IdError::TooLong(bytes)),
        }
    }

    /// Parses the id in a request. A text without '=' is the id itself, a text with '=' is an escaped id. An attempt id
    /// that a node has created stands for its transaction id. An escaped id has no dot, so it is never taken for one.
    pub fn requested(text: &str) -> Result<Self, IdError> {
        if let Some(attempt) = AttemptId::parse(text).ok().filter(AttemptId::is_made_by_node) {
            return Ok(attempt.transaction_id());
        }
        if !text.contains(name::ESCAPE) {
            return Self::of(text);
        }
        // Checked before decoding, so that no text is decoded that is longer than any id.
        if text.len() > 3 * ID_BYTES_MAX {
            return Err(IdError::TooLong(text.len()));
        }
        let bytes = name::unescape(text).ok_or_else(|| IdError::BadName(abbreviated(text)))?;
        Self::of(std::str::from_utf8(&bytes).map_err(|_| IdError::NotUtf8)?)
    }

    /// Parses the name of a transaction id. In an attempt id, this is the part before the dot.
    pub fn parse(text: &str) -> Result<Self, IdError> {
        Ok(AttemptId::parse(text)?.transaction_id())
    }

    /// The name of the id: at most [`NAME_BYTES_MAX`] letters, digits, '_', ':', '-' and '='.
    pub fn as_str(&self) -> &str {
        // An attempt id has one dot at most, and most nonces have the same length.
        let bytes = self.0.as_bytes();
        let usual = bytes.len().checked_sub(NONCE_DIGITS + 1).filter(|at| bytes[*at] == b'.');
        let dot = usual.or_else(|| bytes.iter().rposition(|byte| *byte == b'.'));
        dot.and_then(|dot| self.0.get(..dot)).unwrap_or(&self.0)
    }

    /// When the id was made, in nanoseconds since the Unix epoch. Only ids in the form of a UUID version 7 contain this
    /// time. The UUID must have hyphens, because some hexadecimal hashes look like a UUID without hyphens.
    pub fn created_ns(&self) -> Option<u64> {
        let uuid = Uuid::try_parse(self.as_str()).ok()?;
        let has_hyphens = self.as_str().len() == Hyphenated::LENGTH;
        if !has_hyphens || uuid.get_version_num() != 7 || uuid.get_variant() != Variant::RFC4122 {
            return None;
        }
        let (seconds, nanos) = uuid.get_timestamp()?.to_unix();
        Some(seconds.saturating_mul(1_000_000_000).saturating_add(u64::from(nanos)))
    }
}

impl AttemptId {
    /// Parses an attempt id from a message between nodes or from the store.
    pub fn parse(text: &str) -> Result<Self, IdError> {
        let (base, nonce) = text.split_once('.').unwrap_or((text, ""));
        if text.is_empty() {
            return Err(IdError::Empty);
        }
        if base.len() > NAME_BYTES_MAX || nonce.len() > NONCE_BYTES_MAX {
            return Err(IdError::TooLong(text.len()));
        }
        if base.is_empty() || !name::is_name(base) || !nonce.bytes().all(name::is_plain) {
            return Err(IdError::BadName(abbreviated(text)));
        }
        Ok(Self(text.into()))
    }

    /// Parses the id that a client sends after its transaction has started: an attempt id that a node created, or a
    /// transaction id.
    ///
    /// Any other text with a dot is refused, because it is a transaction id that was not escaped. If it were taken for
    /// an attempt id, the request could decide another transaction id.
    pub fn named(text: &str) -> Result<Self, IdError> {
        // A client may send a long id in full. Its name is shorter, because it ends in a hash.
        if text.len() > NAME_BYTES_MAX && !text.contains('.') {
            if !name::is_name(text) {
                return Err(IdError::BadName(abbreviated(text)));
            }
            return Ok(Self(TransactionId::requested(text)?.0));
        }
        let attempt = Self::parse(text)?;
        let is_digits = |nonce: &str| {
            let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
            nonce.len() == NONCE_DIGITS && nonce.bytes().all(is_digit)
        };
        match attempt.nonce() {
            Some(nonce)
                if ![OLDER_FIRST, ASKING, LOOKING].contains(&nonce) && !is_digits(nonce) =>
            {
                Err(IdError::NoAttempt(abbreviated(text)))
            }
            _ => Ok(attempt),
        }
    }

    /// The attempt id as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The first attempt at an id, in the process that generated the id.
    pub fn first(base: &TransactionId) -> Self {
        Self([base.as_str(), ".", FIRST].concat().into())
    }

    /// Stands for a question about the outcome of an id, where nodes need the name of an attempt. No such attempt runs.
    pub fn question(base: &TransactionId, keep_open: bool) -> Self {
        Self(format!("{base}.{}", if keep_open { LOOKING } else { ASKING }).into())
    }

    /// Whether this is the first attempt at an id that a node generated. No outcome of the id can be older than this
    /// attempt.
    pub fn is_first(&self) -> bool {
        self.nonce().is_none_or(|nonce| [FIRST, OLDER_FIRST].contains(&nonce))
    }

    /// Whether this is a [first attempt](Self::is_first), or [goes on](IdSource::resumed) after one.
    pub fn is_of_first_try(&self) -> bool {
        self.is_first() || self.try_digits() == &FIRST[..NONCE_DIGITS / 2]
    }

    /// The half of the nonce that all attempts of one try have in common.
    fn try_digits(&self) -> &str {
        let nonce = self.nonce().filter(|nonce| nonce.len() == NONCE_DIGITS);
        &nonce.unwrap_or(FIRST)[..NONCE_DIGITS / 2]
    }

    /// Whether this names no attempt, but asks for the outcome of its transaction id and leaves an id without an
    /// outcome open.
    pub fn is_lookup(&self) -> bool {
        self.nonce() == Some(LOOKING)
    }

    /// The transaction id that this attempt belongs to.
    pub fn transaction_id(&self) -> TransactionId {
        TransactionId(self.0.clone())
    }

    /// Whether the text shows that a node has created this attempt id.
    fn is_made_by_node(&self) -> bool {
        let Some(nonce) = self.nonce() else { return false };
        let random = nonce.get(..NONCE_DIGITS / 2).map(|half| u32::from_str_radix(half, 16));
        random.is_some_and(|random| random.is_ok_and(|bits| checked_nonce(bits) == nonce))
    }

    fn nonce(&self) -> Option<&str> {
        self.0.split_once('.').map(|(_, nonce)| nonce)
    }
}

/// The beginning of a text, for error messages.
pub fn abbreviated(text: &str) -> String {
    text.chars().take(NAME_BYTES_MAX).collect()
}

impl PartialEq for TransactionId {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for TransactionId {}

impl Hash for TransactionId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
    }
}

impl Ord for TransactionId {
    fn cmp(&self, other: &Self) -> Ordering {
        self.as_str().cmp(other.as_str())
    }
}

impl PartialOrd for TransactionId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for TransactionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Display for AttemptId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for TransactionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for AttemptId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Generates ids from a seed. Nodes with different seeds generate different ids. The same seed generates the same ids
/// again.
#[derive(Debug)]
pub struct IdSource {
    random: Rng,
}

impl IdSource {
    /// Creates a source for one incarnation of a node.
    pub fn new(seed: u64) -> Self {
        Self { random: Rng::with_seed(seed) }
    }

    /// Generates a new transaction id (UUID version 7) from the given time, and returns the first attempt at it.
    pub fn first_attempt(&mut self, wall_ns: u64) -> AttemptId {
        let mut random = [0; 10];
        self.random.fill(&mut random);
        AttemptId::first(&TransactionId::generate(wall_ns, random))
    }

    /// Creates a new attempt at an id that a client has chosen.
    pub fn attempt(&mut self, base: &TransactionId) -> AttemptId {
        let [a, b, c, d, ..] = self.random.u64(..).to_be_bytes();
        // Zero marks a first attempt.
        let random = u32::from_be_bytes([a, b, c, d]).max(1);
        AttemptId([base.as_str(), ".", &checked_nonce(random)].concat().into())
    }

    /// Creates the attempt of a later function in the try that began with `first`. The first half of the nonce stays, so a client
    /// can tell which try has committed.
    pub fn resumed(&mut self, first: &AttemptId) -> AttemptId {
        let base = first.transaction_id();
        loop {
            let text = format!("{base}.{}{:08x}", first.try_digits(), self.random.u32(..));
            // A nonce with check bits could be that of `first`.
            let attempt = AttemptId(text.into());
            if !attempt.is_made_by_node() {
                return attempt;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_attempt_belongs_to_its_base() {
        let base = TransactionId::parse("order-17").expect("valid");
        let attempt = IdSource::new(1).attempt(&base);
        assert_ne!(attempt.as_str(), base.as_str());
        assert_eq!(attempt.transaction_id(), base);
        assert_eq!(TransactionId::parse(attempt.as_str()), Ok(base));
        let first = IdSource::new(1).first_attempt(5);
        assert_ne!(first.as_str(), first.transaction_id().as_str());
    }

    #[test]
    fn generated_ids_differ_from_other_uuids() {
        let generated = TransactionId::generate(5_000_000, [7; 10]);
        assert!(generated.is_generated());
        assert_eq!(generated.created_ns(), Some(5_000_000));
        for other in ["0193f2a4-5b6c-7d8e-9f01-23456789abcd", "order-17"] {
            assert!(!TransactionId::of(other).expect("valid").is_generated(), "{other}");
        }
    }

    #[test]
    fn names_that_would_break_storage_keys_or_messages_are_refused() {
        let long = "x".repeat(NAME_BYTES_MAX + 1);
        for text in [
            "", ".x", "a/b", "a~b", "a b", "é", "a.b.c", "a.=2E", "a=", "a=4", "a=2e", "a=41",
            &long,
        ] {
            assert!(AttemptId::parse(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn what_clients_name_is_an_attempt_of_a_node_or_an_id() {
        let id = TransactionId::of("evt.1").expect("valid");
        let given = [IdSource::new(1).attempt(&id), IdSource::new(1).first_attempt(5)];
        for text in
            given.iter().map(AttemptId::as_str).chain(["evt", "evt=2E1", "evt.ask", "evt.look"])
        {
            assert!(AttemptId::named(text).is_ok(), "{text}");
        }
        let longest = "x".repeat(ID_BYTES_MAX);
        let named = AttemptId::named(&longest).map(|named| named.transaction_id());
        assert_eq!(named, TransactionId::of(&longest), "also an id whose name is shorter");
        let bad = AttemptId::named(&longest.replace('x', "/"));
        assert!(matches!(bad, Err(IdError::BadName(_))), "{bad:?}");
        for text in ["evt.1", "evt.", "evt.0123456789ABCDEF", "evt.00"] {
            assert_eq!(AttemptId::named(text), Err(IdError::NoAttempt(text.to_owned())));
        }
    }

    #[test]
    fn a_made_id_tells_when() {
        let wall_ns = 1_790_000_000_123_456_789;
        let id = IdSource::new(7).first_attempt(wall_ns);
        assert_eq!(id.transaction_id().created_ns(), Some(1_790_000_000_123_000_000));
        let hash = "01748be8d000700080000000000030aa";
        for name in ["order-17", hash, "01748be8-d000-7000-0000-000000003039"] {
            assert_eq!(TransactionId::parse(name).expect("valid").created_ns(), None, "{name}");
        }
    }

    #[test]
    fn ids_differ_within_a_source_and_between_seeds() {
        let mut seen = std::collections::HashSet::new();
        for seed in 0..20 {
            let mut source = IdSource::new(seed);
            for _ in 0..500 {
                assert!(seen.insert(source.first_attempt(5)));
            }
        }
    }

    #[test]
    fn requests_write_an_id_plainly_or_escaped() {
        let id = |text| TransactionId::of(text).expect("valid");
        assert_eq!(TransactionId::requested("a/b.c"), Ok(id("a/b.c")));
        assert_eq!(TransactionId::requested("a=2Fb=2Ec"), Ok(id("a/b.c")));
        assert_eq!(TransactionId::requested("a=3D2F"), Ok(id("a=2F")));
        assert_eq!(TransactionId::requested("=FF"), Err(IdError::NotUtf8));
        // A text that could be read in two ways is refused.
        for text in ["a=b", "a=2f", "a=41", "a.b=2E", "=x"] {
            assert_eq!(TransactionId::requested(text), Err(IdError::BadName(text.to_owned())));
        }
        let (longest, escaped) = ("\0".repeat(ID_BYTES_MAX), "=00".repeat(ID_BYTES_MAX));
        assert_eq!(TransactionId::requested(&escaped), Ok(id(&longest)));
        assert!(TransactionId::requested(&format!("{escaped}=00")).is_err());
        assert!(TransactionId::requested(&format!("{longest}a")).is_err());
    }

    #[test]
    fn only_an_attempt_id_of_a_node_stands_for_its_transaction_id() {
        let mut source = IdSource::new(1);
        let chosen = TransactionId::of("order.17").expect("valid");
        for attempt in [source.attempt(&chosen), source.first_attempt(5)] {
            assert_eq!(TransactionId::requested(attempt.as_str()), Ok(attempt.transaction_id()));
        }
        for text in ["a.0", "a.1", "a.ask", "a.0123456789abcdef", "a.0000000000000000"] {
            assert_eq!(TransactionId::requested(text), TransactionId::of(text));
        }
        assert_eq!(checked_nonce(1), "000000014db1f196", "clients compute the same check bits");
    }

    #[test]
    fn a_generated_id_with_a_number_is_an_id_of_its_own() {
        let first = IdSource::new(1).first_attempt(5);
        assert!(first.is_first());
        assert_eq!(first.nonce(), Some(checked_nonce(0).as_str()));
        let numbered = format!("{}.0", first.transaction_id());
        assert_eq!(TransactionId::requested(&numbered), TransactionId::of(&numbered));
        // A node of an older release names its first attempts in this way.
        assert!(AttemptId::named(&numbered).is_ok_and(|attempt| attempt.is_first()));
    }

    /// Any text that may be an id, in particular texts that look like names.
    fn ids() -> impl Strategy<Value = String> {
        let looks = "[a=.x2E~|/%A-F0-9]{1,12}";
        let long = "(aé=){40,64}|[a-b.]{120,135}";
        prop_oneof![looks, long, "\\PC{1,60}", any::<String>()]
            .prop_filter("1 to 256 bytes", |id| (1..=ID_BYTES_MAX).contains(&id.len()))
    }

    proptest! {
        #[test]
        fn ids_and_their_attempts_never_mix(one in ids(), other in ids(), seed: u64) {
            let (first, second) = (TransactionId::of(&one).unwrap(), TransactionId::of(&other).unwrap());
            prop_assert_eq!(first == second, one == other);
            prop_assert!(first.as_str().len() <= NAME_BYTES_MAX);
            // The name of an id parses as this id and as nothing else.
            prop_assert_eq!(&TransactionId::parse(first.as_str()), &Ok(first.clone()));
            let attempt = IdSource::new(seed).attempt(&first);
            prop_assert_eq!(&AttemptId::named(attempt.as_str()), &Ok(attempt.clone()));
            prop_assert_eq!(attempt.transaction_id(), first);
            // An id whose text looks like an attempt id or like a name is a different id.
            let imposter = TransactionId::of(attempt.as_str());
            if let Ok(imposter) = imposter {
                prop_assert_ne!(&imposter, &attempt.transaction_id());
                prop_assert_ne!(imposter.as_str(), attempt.as_str());
            }
        }
    }
}

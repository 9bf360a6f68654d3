//! The ids of messages. An id says all about its message but the payload, so a listing of ids is enough to plan deliveries.
//!
//! An id begins with the due time in nanoseconds, as 20 digits, and ends with 8 random hexadecimal digits. Tags may stand in
//! between, each behind a `~`:
//!
//! | tag | meaning |
//! | --- | --- |
//! | `d` | the message is delayed |
//! | `kTEXT` | the key of the emit, in Base64 for URLs |
//! | `fDIGEST`, `nCOUNT` | a dead letter: its group, and its deliveries there |
//! | `oDIGEST` | only this group gets the message |
//! | `iID` | a dead letter or a redriven message: the id that consumers see, with dots in place of `~` |

const TIME_DIGITS: usize = 20;
/// The length of the random end of an id.
const RANDOM_DIGITS: usize = 8;

/// The text behind a tag in the id of a message.
pub fn tag(id: &str, name: char) -> Option<&str> {
    let (tags, random) = id.rsplit_once('~')?;
    // Release 0.3.0 names a dead letter by appending the group to the id. The tags of that id do not hold for the dead letter.
    if random.len() != RANDOM_DIGITS {
        return None;
    }
    tags.split('~').skip(1).find_map(|tag| tag.strip_prefix(name))
}

/// When the message is due.
pub fn due_ns(id: &str) -> u64 {
    id.get(..TIME_DIGITS).and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

/// When the message was sent.
pub fn sent_ns(id: &str) -> u64 {
    due_ns(id.get(TIME_DIGITS + 1..).filter(|_| is_delayed(id)).unwrap_or(id))
}

/// A text that sorts before the ids of this time, and behind all earlier ones.
pub fn position(time_ns: u64) -> String {
    if time_ns == 0 { String::new() } else { format!("{time_ns:020}") }
}

/// Whether the message was sent with a delay, even if that is over.
pub fn is_delayed(id: &str) -> bool {
    tag(id, 'd').is_some()
}

/// The id that the emit has returned.
pub fn origin(id: &str) -> String {
    tag(id, 'i').map_or_else(|| id.to_owned(), |origin| origin.replace('.', "~"))
}

/// The key of a message, as its id has it. Messages with one key come in order.
pub fn ordering_key(id: &str) -> Option<&str> {
    tag(id, 'k')
}

/// The digest of the group in which a dead letter has failed.
pub fn failed_in(id: &str) -> Option<&str> {
    tag(id, 'f')
}

/// The deliveries of a dead letter in that group.
pub fn failed_deliveries(id: &str) -> u32 {
    tag(id, 'n').and_then(|count| count.parse().ok()).unwrap_or(0)
}

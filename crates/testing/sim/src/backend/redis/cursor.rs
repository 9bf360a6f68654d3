//! The cursors of `SCAN` and `HSCAN`.
//!
//! A scan visits the names in the order of their hashes, and a cursor is a hash. So a complete scan returns each name that
//! exists during the whole scan, and may miss names that come or go meanwhile. Redis promises the same.

use aft_store_redis::Reply;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::keyspace::{Answer, number};

/// Names that one call looks at, unless the call says how many.
const DEFAULT_COUNT: usize = 10;

/// The names behind a cursor, and the next cursor, which is 0 at the end.
pub(super) fn next<'a>(
    names: impl Iterator<Item = &'a Bytes>,
    after: i64,
    count: usize,
) -> (Vec<&'a Bytes>, u64) {
    // No name has the position 0, which is the beginning and the end.
    let place = |name: &Bytes| (xxh3_64(name) >> 16).max(1);
    let mut left: Vec<_> = names.map(|name| (place(name), name)).collect();
    left.retain(|(place, _)| *place > after.cast_unsigned());
    left.sort_unstable();
    // Names with the same position are returned together.
    let end = left.get(count.saturating_sub(1)).map(|(place, _)| *place);
    let next = end.filter(|end| left.last().is_some_and(|(last, _)| last > end));
    let found = left.into_iter().take_while(|(place, _)| end.is_none_or(|end| *place <= end));
    (found.map(|(_, name)| name).collect(), next.unwrap_or(0))
}

pub(super) fn reply(next: u64, found: Vec<Bytes>) -> Reply {
    let found = found.into_iter().map(Reply::Bytes).collect();
    Reply::List(vec![Reply::Bytes(next.to_string().into()), Reply::List(found)])
}

/// The value of an option, such as `COUNT`.
pub(super) fn option<'a>(args: &[&'a [u8]], name: &[u8]) -> Option<&'a [u8]> {
    let place = args.iter().position(|word| word.eq_ignore_ascii_case(name))?;
    args.get(place + 1).copied()
}

pub(super) fn count(args: &[&[u8]]) -> Answer<usize> {
    let Some(count) = option(args, b"COUNT") else { return Ok(DEFAULT_COUNT) };
    usize::try_from(number(count)?).map_err(|_| "ERR syntax error".to_owned())
}

/// Whether a name matches a pattern of `*`, `?`, escaped and other characters.
pub(super) fn matches(pattern: &[u8], name: &[u8]) -> bool {
    match (pattern, name) {
        ([], _) => name.is_empty(),
        ([b'*', rest @ ..], _) => (0..=name.len()).any(|skipped| matches(rest, &name[skipped..])),
        ([b'?', rest @ ..], [_, name @ ..]) => matches(rest, name),
        ([b'\\', wanted, rest @ ..] | [wanted, rest @ ..], [first, name @ ..]) => {
            wanted == first && matches(rest, name)
        }
        (_, []) => false,
    }
}

//! Checks for stores that list their keys.

use super::StoreUnderTest;
use crate::{Direction, KeyRange, LatestPage, PageRequest};
use aft_core::Key;

pub(super) async fn keys_are_listed_in_order(on: &StoreUnderTest) {
    let at = 1_790_000_000_000_000_600;
    // In the order of their bytes. Some keys look like the name of a version of another key.
    let names = ["a", "a/1", "a/17/x", "a0", "b", "b\0", "b!", "bc", "c", "ü", "ü/1", "\u{10ffff}"];
    let mut keys: Vec<_> = names.iter().map(|name| format!("list/{name}")).collect();
    for (number, pair) in (0..).zip(keys.chunks(2)) {
        let pair: Vec<_> = pair.iter().map(String::as_str).collect();
        on.commit(&on.batch(&format!("list-{number}"), at + number, &pair)).await;
    }
    // A second version adds no key. An aborted transaction adds none either.
    on.commit(&on.batch("list-again", at + 50, &["list/a", "list/b"])).await;
    let aborted = on.batch("list-aborted", at + 51, &["list/aborted"]);
    on.store.settle_aborted(&aborted.commit.version.writer.transaction_id()).await.expect("settle");
    on.commit(&aborted).await;
    keys.sort_unstable();
    let expected: Vec<_> = keys.iter().map(|name| on.key(name)).collect();

    let within =
        |prefix: &str| KeyRange { prefix: on.key(prefix).to_string(), ..KeyRange::default() };
    for max in [1, 3, 100] {
        assert_eq!(all(on, within("list/"), max).await, expected, "pages of {max}");
    }
    let of = |prefix: &str| -> Vec<Key> {
        let prefix = on.key(prefix).to_string();
        expected.iter().filter(|key| key.as_str().starts_with(&prefix)).cloned().collect()
    };
    for prefix in ["list/a", "list/a/", "list/b", "list/ü", "list/none"] {
        assert_eq!(all(on, within(prefix), 2).await, of(prefix), "the keys of {prefix}");
    }
    // A range may begin after a key that does not exist.
    let after = KeyRange { after: Some(on.key("list/a/5")), ..within("list/a") };
    assert_eq!(all(on, after, 10).await, [on.key("list/a0")]);
    let up_to = KeyRange { up_to: Some(on.key("list/b")), ..within("list/") };
    assert_eq!(all(on, up_to, 10).await, expected[..5]);

    for prefix in ["list/", "list/a", "list/b", "list/ü", "list/\u{10ffff}", "list/none"] {
        descends(on, &within(prefix), None, &expected, 2).await;
    }
    for max in [1, 100] {
        descends(on, &within("list/"), None, &expected, max).await;
    }
    // A bound may be a key, a text between two keys, or a text outside of the prefix.
    for bound in ["lisp", "list/a", "list/a/5", "list/b", "list/b\0", "list/ü/", "lit"] {
        let bound = Some(on.key(bound));
        descends(on, &within("list/"), bound.clone(), &expected, 5).await;
        descends(on, &KeyRange { up_to: bound.clone(), ..within("list/") }, None, &expected, 5)
            .await;
        let after = KeyRange { after: bound, ..within("list/") };
        descends(on, &after, Some(on.key("list/bc")), &expected, 5).await;
    }
}

/// A store may bring no version with a page. Those that it brings must be right.
pub(super) async fn a_page_brings_the_latest_versions_of_its_first_keys(on: &StoreUnderTest) {
    let at = 1_790_000_000_000_000_660;
    let old = on.batch("page-old", at, &["page/a", "page/b", "page/c"]);
    let new = on.batch("page-new", at + 1, &["page/b", "page/d"]);
    for batch in [&new, &old] {
        on.commit(batch).await;
    }
    let [a, b, c, d] = [(&old, 0), (&new, 0), (&old, 2), (&new, 1)];
    let range = KeyRange { prefix: on.key("page/").to_string(), ..KeyRange::default() };
    for (direction, keys_max, expected, end) in [
        (Direction::Ascending, 3, vec![a, b, c], false),
        (Direction::Ascending, 5, vec![a, b, c, d], true),
        (Direction::Descending(None), 3, vec![d, c, b], false),
        (Direction::Descending(Some(on.key("page/c"))), 3, vec![b, a], true),
    ] {
        let bytes_max = 2 * old.values[0].len();
        let request = PageRequest { range: range.clone(), direction, keys_max, bytes_max };
        let LatestPage { page, latest } = on.store.read_page(&request).await.expect("read_page");
        let keys = expected.iter().map(|(batch, place)| batch.commit.keys[*place].key.clone());
        assert_eq!((page.keys, page.end), (keys.collect(), end), "{request:?}");
        assert!(latest.len() <= expected.len(), "a page has no version without its key");
        let mut bytes = 0;
        for (found, (batch, place)) in latest.into_iter().zip(expected) {
            let found = found.expect("a listed key has a version");
            assert_eq!(found.commit, batch.commit, "{request:?}");
            assert!(found.value.as_ref().is_none_or(|value| *value == batch.values[place]));
            bytes += found.value.map_or(0, |value| value.len());
        }
        assert!(bytes <= bytes_max, "the values of a page keep its limit");
    }
}

/// Reads a range downwards, page by page. `stored` has all keys of the store that the range may have, in ascending order.
async fn descends(
    on: &StoreUnderTest,
    range: &KeyRange,
    mut before: Option<Key>,
    stored: &[Key],
    max: usize,
) {
    let what = format!("{range:?} before {before:?}, in pages of {max}");
    let is_wanted =
        |key: &&Key| range.contains(key) && before.as_ref().is_none_or(|before| *key < before);
    let expected: Vec<_> = stored.iter().rev().filter(is_wanted).cloned().collect();
    let mut keys = Vec::new();
    loop {
        let page = on.store.last_keys(range, before.as_ref(), max).await.expect("last keys");
        assert!(page.keys.len() <= max, "a page has at most {max} keys");
        assert!(page.end || !page.keys.is_empty(), "a page that is not the last one has keys");
        keys.extend(page.keys);
        if page.end || keys.len() > expected.len() {
            return assert_eq!(keys, expected, "{what}");
        }
        before = keys.last().cloned();
    }
}

/// All keys of a range, read page by page.
async fn all(on: &StoreUnderTest, mut range: KeyRange, max: usize) -> Vec<Key> {
    let mut keys = Vec::new();
    loop {
        let page = on.store.keys(&range, max).await.expect("keys");
        assert!(page.keys.len() <= max, "a page has at most {max} keys");
        assert!(page.end || !page.keys.is_empty(), "a page that is not the last one has keys");
        keys.extend(page.keys);
        if page.end {
            return keys;
        }
        range.after = keys.last().cloned();
    }
}

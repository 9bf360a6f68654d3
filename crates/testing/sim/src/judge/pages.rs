//! Checks the form of each page of a listing: its order, its bounds and its length. What the page shows is judged as a read of
//! each key that the page covers.

use aft_core::Key;

use super::Violation;

/// What a client asked of a listing.
#[derive(Debug, Clone, Default)]
pub struct AskedPage {
    /// The first characters of the keys.
    pub prefix: String,
    /// All keys are greater than this one.
    pub after: Option<Key>,
    /// All keys are less than this one.
    pub before: Option<Key>,
    /// Whether the greatest key comes first.
    pub reverse: bool,
    /// Most keys with a value.
    pub keys_max: usize,
}

/// A page as its client saw it.
#[derive(Debug, Clone)]
pub struct Page {
    /// The request.
    pub asked: AskedPage,
    /// The keys with a value, in the order of the answer.
    pub keys: Vec<Key>,
    /// The last key that the page covers. `None`: the page covers the rest of the range.
    pub next: Option<Key>,
}

impl Page {
    /// Whether the page tells if `key` has a value.
    pub fn covers(&self, key: &Key) -> bool {
        let AskedPage { prefix, after, before, .. } = &self.asked;
        key.as_str().starts_with(prefix)
            && after.as_ref().is_none_or(|after| key > after)
            && before.as_ref().is_none_or(|before| key < before)
            && self.next.as_ref().is_none_or(|next| !self.precedes(next, key))
    }

    fn precedes(&self, one: &Key, other: &Key) -> bool {
        if self.asked.reverse { one > other } else { one < other }
    }

    pub(super) fn violation(&self) -> Option<Violation> {
        let fault = if !self.keys.is_sorted_by(|one, other| self.precedes(one, other)) {
            "is out of order"
        } else if !self.keys.iter().chain(&self.next).all(|key| self.covers(key)) {
            "exceeds its bounds"
        } else if self.keys.len() > self.asked.keys_max {
            "has too many keys"
        } else {
            return None;
        };
        Some(Violation { promise: "pages", what: format!("a page {fault}: {self:?}") })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::key;

    #[test]
    fn a_page_in_reverse_must_descend_within_its_bounds() {
        let is_refused = |keys: &[usize], next: Option<usize>| {
            let asked = AskedPage {
                after: Some(key(1)),
                before: Some(key(6)),
                reverse: true,
                keys_max: 2,
                ..AskedPage::default()
            };
            let keys = keys.iter().copied().map(key).collect();
            Page { asked, keys, next: next.map(key) }.violation().is_some()
        };
        assert!(!is_refused(&[5, 3], Some(3)) && !is_refused(&[2], None));
        for keys in [&[3, 5][..], &[3, 3], &[6, 5], &[2, 1], &[5, 4, 3]] {
            assert!(is_refused(keys, None), "{keys:?}");
        }
        assert!(is_refused(&[5, 3], Some(4)) && is_refused(&[], Some(6)));
    }
}

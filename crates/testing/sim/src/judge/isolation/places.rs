//! Checks that the protected observations of a transaction are all true at its place in the order of the commits. So no
//! update is lost.

use super::versions::{Rank, Versions};
use super::{Protected, Transaction};

/// Describes the observations that do not fit the transaction's place, if there are any. A transaction without writes may
/// have any place.
pub(super) fn check(versions: &Versions<'_>, transaction: &Transaction<'_>) -> Option<String> {
    let Transaction { name, level, rank, .. } = transaction;
    let protected = transaction.protected(versions);
    let mut places: Vec<Rank> = match rank {
        Some(rank) => vec![*rank],
        None => (0..=versions.count()).collect(),
    };
    for (number, one) in protected.iter().enumerate() {
        let seen = one.observation;
        let mut earlier = protected[..number].iter().map(|earlier| earlier.observation);
        if let Some(other) = earlier.find(|other| other.key == seen.key && *other != seen) {
            return Some(format!("{name} ({level:?}) committed after it saw {other} and {seen}"));
        }
        keep_true_places(versions, one, &mut places);
        if places.is_empty() {
            return Some(format!("{name} ({level:?}) saw {seen}, which is not true at its place"));
        }
    }
    None
}

/// Keeps the places at which the observation is true. The place `n` is just before the commit with the rank `n`.
fn keep_true_places(versions: &Versions<'_>, protected: &Protected<'_>, places: &mut Vec<Rank>) {
    let key = &protected.observation.key;
    let spans: Vec<_> =
        protected.sources.iter().map(|source| (*source, versions.next(key, *source))).collect();
    places.retain(|place| {
        let mut spans = spans.iter();
        spans.any(|(from, to)| *from < Some(*place) && to.is_none_or(|to| *place <= to))
    });
}

//! Lets the node's bounded histories forget by age, too. Otherwise the memory of a node with few calls would grow for days, until
//! each history is full.

use std::collections::VecDeque;
use std::time::Duration;

/// This many of the latest entries take little memory, so they stay however old they are.
const KEPT_MIN: usize = 1_024;
/// Most entries that leave for each new one, so that no step takes long.
const FORGOTTEN_AT_ONCE: usize = 16;

/// How many of a history's oldest entries may leave now. They have stayed for as long as the store keeps an outcome.
pub(crate) fn forgettable<T>(
    history: &VecDeque<T>,
    retry_window: Duration,
    age_of: impl Fn(&T) -> Duration,
) -> usize {
    let most = history.len().saturating_sub(KEPT_MIN).min(FORGOTTEN_AT_ONCE);
    history.iter().take(most).take_while(|entry| age_of(entry) > retry_window * 2).count()
}

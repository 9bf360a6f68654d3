//! Epochs show when all attempts have ended that ran at some moment. The node counts running attempts by the epoch in
//! which they began. So the begin and the end of an attempt cost next to nothing.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Number of running attempts for each epoch in which they began.
#[derive(Debug)]
pub(crate) struct Epochs {
    /// The epoch that the first entry of `running` belongs to.
    first: u64,
    /// Number of running attempts for each epoch. The last entry belongs to the current epoch.
    running: VecDeque<usize>,
    /// Epochs that last until some time, although their attempts have ended. Their transactions go on in tokens.
    held: BTreeMap<u64, Duration>,
}

impl Default for Epochs {
    fn default() -> Self {
        Self { first: 0, running: VecDeque::from([0]), held: BTreeMap::new() }
    }
}

impl Epochs {
    /// Counts an attempt that begins. Returns the attempt's epoch.
    pub(crate) fn enter(&mut self) -> u64 {
        if let Some(count) = self.running.back_mut() {
            *count += 1;
        }
        self.present()
    }

    /// Counts the end of an attempt that began in `epoch`.
    pub(crate) fn leave(&mut self, epoch: u64) {
        let place = epoch.checked_sub(self.first).and_then(|place| usize::try_from(place).ok());
        if let Some(count) = place.and_then(|place| self.running.get_mut(place)) {
            *count = count.saturating_sub(1);
        }
        while self.running.len() > 1 && self.running.front() == Some(&0) {
            self.running.pop_front();
            self.first += 1;
        }
    }

    /// Starts a new epoch. Returns the epoch that ends.
    pub(crate) fn turn(&mut self) -> u64 {
        let ended = self.present();
        self.running.push_back(0);
        // No attempt belongs to this epoch. The call only drops the counts of epochs that are over.
        self.leave(ended + 2);
        ended
    }

    /// Whether all attempts have ended that began in this epoch or earlier.
    pub(crate) fn is_over(&self, epoch: u64) -> bool {
        self.first > epoch && self.held.first_key_value().is_none_or(|(held, _)| *held > epoch)
    }

    /// Lets an epoch last at least until a time.
    pub(crate) fn hold(&mut self, epoch: u64, until: Duration) {
        let held = self.held.entry(epoch).or_default();
        *held = until.max(*held);
    }

    /// Ends the holds whose time is over. One behind an earlier epoch stays for now, since it holds nothing up.
    pub(crate) fn release(&mut self, now: Duration) {
        while self.held.first_key_value().is_some_and(|(_, until)| *until <= now) {
            self.held.pop_first();
        }
    }

    /// Number of running attempts.
    pub(crate) fn attempts(&self) -> usize {
        self.running.iter().sum()
    }

    pub(crate) fn present(&self) -> u64 {
        self.first + self.running.len() as u64 - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_epoch_is_over_when_all_of_it_and_before_have_ended() {
        let mut epochs = Epochs::default();
        let early = epochs.enter();
        let first = epochs.turn();
        let late = epochs.enter();
        let second = epochs.turn();
        assert!(!epochs.is_over(first));
        epochs.leave(late);
        assert!(!epochs.is_over(second), "the first attempt still runs");
        epochs.leave(early);
        assert!(epochs.is_over(first) && epochs.is_over(second));
        let empty = epochs.turn();
        assert!(epochs.is_over(empty), "no attempt began in this epoch");
        let third = epochs.enter();
        assert!(!epochs.is_over(third));
    }

    #[test]
    fn a_held_epoch_outlasts_its_attempts() {
        let mut epochs = Epochs::default();
        let epoch = epochs.enter();
        epochs.hold(epoch, Duration::from_secs(2));
        epochs.leave(epoch);
        let ended = epochs.turn();
        epochs.release(Duration::from_secs(1));
        assert!(!epochs.is_over(ended));
        epochs.release(Duration::from_secs(2));
        assert!(epochs.is_over(ended));
    }
}

//! Messages to addresses for which libzmq has no socket to spare.
//!
//! During a flood of new addresses, messages arrive faster than sockets can be opened. The newest address gets the next
//! free socket, so that a client which comes during the flood gets its reply. Older addresses wait until they get a
//! socket or time out.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

/// The most addresses that can wait. One more address drops the messages of the oldest one.
const ADDRESSES_MAX: usize = 16_384;

/// The waiting messages of all addresses. The [module's page](self) describes their order.
pub(super) struct Deferred<M> {
    messages: HashMap<String, Vec<M>>,
    /// The waiting addresses with their arrival times, the oldest first.
    order: VecDeque<(Duration, String)>,
}

impl<M> Deferred<M> {
    pub(super) fn new() -> Self {
        Self { messages: HashMap::new(), order: VecDeque::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Whether messages wait for this address. Later messages to the address must wait behind them.
    pub(super) fn holds(&self, endpoint: &str) -> bool {
        self.messages.contains_key(endpoint)
    }

    /// Keeps a message. Returns the messages that are dropped to make room.
    pub(super) fn add(&mut self, endpoint: &str, message: M, now: Duration) -> Vec<M> {
        if let Some(messages) = self.messages.get_mut(endpoint) {
            messages.push(message);
            return Vec::new();
        }
        self.messages.insert(endpoint.to_owned(), vec![message]);
        self.order.push_back((now, endpoint.to_owned()));
        if self.order.len() > ADDRESSES_MAX { self.take_oldest() } else { Vec::new() }
    }

    /// The address that gets the next free socket.
    pub(super) fn newest(&self) -> Option<&str> {
        self.order.back().map(|(_, endpoint)| &**endpoint)
    }

    /// Removes and returns the messages of the address that [`newest`](Self::newest) names.
    pub(super) fn take_newest(&mut self) -> Vec<M> {
        let newest = self.order.pop_back();
        newest.and_then(|(_, endpoint)| self.messages.remove(&endpoint)).unwrap_or_default()
    }

    /// Removes and returns the messages of the oldest address, if that address arrived at `then` or earlier.
    pub(super) fn take_from(&mut self, then: Duration) -> Option<Vec<M>> {
        self.order.front().filter(|(since, _)| *since <= then)?;
        Some(self.take_oldest())
    }

    fn take_oldest(&mut self) -> Vec<M> {
        let oldest = self.order.pop_front();
        oldest.and_then(|(_, endpoint)| self.messages.remove(&endpoint)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_address_has_its_turn_first_and_its_messages_keep_their_order() {
        let mut deferred = Deferred::new();
        for (second, endpoint) in [(1, "old"), (2, "new"), (3, "old"), (4, "new")] {
            assert!(deferred.add(endpoint, second, Duration::from_secs(second)).is_empty());
        }
        assert_eq!(deferred.newest(), Some("new"));
        assert_eq!(deferred.take_newest(), [2, 4]);
        assert!(deferred.holds("old") && !deferred.holds("new"));
        assert_eq!(deferred.take_from(Duration::ZERO), None);
        assert_eq!(deferred.take_from(Duration::from_secs(1)), Some(vec![1, 3]));
        assert!(deferred.is_empty());
    }

    #[test]
    fn a_flood_drops_the_oldest() {
        let mut deferred = Deferred::new();
        let add = |number| deferred.add(&format!("ipc:///{number}"), number, Duration::ZERO);
        let dropped: Vec<_> = (0..ADDRESSES_MAX + 3).flat_map(add).collect();
        assert_eq!(dropped, [0, 1, 2]);
    }
}

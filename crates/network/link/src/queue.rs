//! The messages that wait for one receiver. Small messages go first, and a large one goes in chunks.

use std::collections::VecDeque;

use crate::budget::{Budget, Reservation, count_dropped};
use crate::frame::{self, BEGIN, BODY_BYTES_MAX, CHUNK, MESSAGE_BYTES_MAX};

/// The most bytes of small messages that wait for one receiver, and as many of large ones. A single message may be
/// larger.
const LANE_BYTES_MAX: usize = 64 << 20;
/// What a waiting message takes besides its body, in bytes. This bounds the number of empty messages.
const OVERHEAD_BYTES: usize = 64;

struct Waiting {
    kind: u8,
    body: Vec<u8>,
    _room: Reservation,
}

/// Messages in the order of their arrival.
#[derive(Default)]
struct Lane {
    messages: VecDeque<Waiting>,
    bytes: usize,
}

impl Lane {
    fn pop(&mut self) -> Option<Waiting> {
        let first = self.messages.pop_front()?;
        self.bytes -= first.body.len() + OVERHEAD_BYTES;
        Some(first)
    }
}

/// See the [module's page](self). The messages of a dropped queue are counted as lost.
#[derive(Default)]
pub(crate) struct Queue {
    small: Lane,
    large: Lane,
    /// Bytes of the first large message that have left.
    sent: usize,
}

impl Queue {
    /// Adds a message. If there is no room, the message is dropped and counted.
    pub(crate) fn push(&mut self, budget: &Budget, kind: u8, body: Vec<u8>) {
        let lane = if body.len() > BODY_BYTES_MAX { &mut self.large } else { &mut self.small };
        let bytes = body.len() + OVERHEAD_BYTES;
        let has_room = lane.messages.is_empty() || lane.bytes + bytes <= LANE_BYTES_MAX;
        match budget.reserve(bytes).filter(|_| has_room && body.len() <= MESSAGE_BYTES_MAX) {
            Some(_room) => {
                lane.bytes += bytes;
                lane.messages.push_back(Waiting { kind, body, _room });
            }
            None => count_dropped("full", 1),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.small.messages.is_empty() && self.large.messages.is_empty()
    }

    /// Appends the next frames: some small messages, and one chunk. So neither lane holds up the other.
    pub(crate) fn next_frames(&mut self, out: &mut Vec<u8>) {
        while out.len() < BODY_BYTES_MAX
            && let Some(message) = self.small.pop()
        {
            frame::write(out, message.kind, &message.body);
        }
        let Some(message) = self.large.messages.front() else { return };
        if self.sent == 0 {
            frame::write(out, BEGIN, &frame::head(message.kind, message.body.len()));
        }
        let end = message.body.len().min(self.sent + BODY_BYTES_MAX);
        frame::write(out, CHUNK, &message.body[self.sent..end]);
        self.sent = end;
        if end == message.body.len() {
            self.sent = 0;
            self.large.pop();
        }
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        count_dropped("unreachable", self.small.messages.len() + self.large.messages.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::Decoder;

    /// The kinds and lengths of the messages that a receiver gets.
    fn delivered(mut queue: Queue) -> Vec<(u8, usize)> {
        let (mut decoder, mut messages) = (Decoder::new(Budget::new(usize::MAX)), Vec::new());
        while !queue.is_empty() {
            let mut bytes = Vec::new();
            queue.next_frames(&mut bytes);
            decoder.feed(&bytes, &mut messages).unwrap();
        }
        messages.iter().map(|(kind, body)| (*kind, body.len())).collect()
    }

    #[test]
    fn a_full_lane_of_large_messages_still_lets_small_ones_pass() {
        let (mut queue, budget) = (Queue::default(), Budget::new(usize::MAX));
        for (kind, bytes) in [(1, LANE_BYTES_MAX), (2, BODY_BYTES_MAX + 1), (3, BODY_BYTES_MAX)] {
            queue.push(&budget, kind, vec![0; bytes]);
        }
        assert_eq!(delivered(queue), [(3, BODY_BYTES_MAX), (1, LANE_BYTES_MAX)]);
    }

    #[test]
    fn all_queues_share_one_budget_that_empty_messages_use_too() {
        let budget = Budget::new(2 * OVERHEAD_BYTES);
        let (mut first, mut second) = (Queue::default(), Queue::default());
        first.push(&budget, 1, Vec::new());
        second.push(&budget, 2, Vec::new());
        second.push(&budget, 3, Vec::new());
        drop(first);
        second.push(&budget, 4, Vec::new());
        assert_eq!(delivered(second), [(2, 0), (4, 0)]);
    }
}

//! Keeps replies by their tickets, for a limited time and in limited memory.

use std::collections::VecDeque;
use std::time::Duration;

use foldhash::HashMap;

use super::Ticket;

/// The memory of an entry without its reply. It counts until the entry's time is over, also if the reply was taken.
const ENTRY_BYTES: usize = 128;

pub(super) struct Shelf<Reply> {
    /// Each reply with its size.
    replies: HashMap<Ticket, (Reply, usize)>,
    /// When each reply is forgotten, in this order.
    expiries: VecDeque<(Duration, Ticket)>,
    replies_bytes: usize,
    lifetime: Duration,
    bytes_max: usize,
}

impl<Reply> Shelf<Reply> {
    /// Beyond `bytes_max`, the oldest replies are forgotten early.
    pub(super) fn new(lifetime: Duration, bytes_max: usize) -> Self {
        let replies = HashMap::default();
        Self { replies, expiries: VecDeque::new(), replies_bytes: 0, lifetime, bytes_max }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.replies.is_empty()
    }

    /// The ticket must have no reply here.
    pub(super) fn put(&mut self, now: Duration, ticket: Ticket, reply: Reply, bytes: usize) {
        // Room is made first, so that even a reply above the limit stays until the next one comes.
        while self.bytes() + bytes > self.bytes_max
            && let Some((_, oldest)) = self.expiries.pop_front()
        {
            self.take(&oldest);
        }
        self.replies_bytes += bytes;
        self.replies.insert(ticket, (reply, bytes));
        self.expiries.push_back((now + self.lifetime, ticket));
    }

    pub(super) fn get(&self, ticket: &Ticket) -> Option<&Reply> {
        self.replies.get(ticket).map(|(reply, _)| reply)
    }

    pub(super) fn take(&mut self, ticket: &Ticket) -> Option<Reply> {
        let (reply, bytes) = self.replies.remove(ticket)?;
        self.replies_bytes -= bytes;
        Some(reply)
    }

    pub(super) fn forget_old(&mut self, now: Duration) {
        while let Some((_, ticket)) = self.expiries.pop_front_if(|(expiry, _)| *expiry <= now) {
            self.take(&ticket);
        }
    }

    fn bytes(&self) -> usize {
        self.replies_bytes + self.expiries.len() * ENTRY_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_replies_make_room_even_for_one_above_the_limit() {
        let mut shelf = Shelf::new(Duration::from_secs(1), 10_000);
        let kept = |shelf: &Shelf<()>| -> Vec<u8> {
            (0..5).filter(|number| shelf.get(&[*number; 16]).is_some()).collect()
        };
        (0..4).for_each(|number| shelf.put(Duration::ZERO, [number; 16], (), 3_000));
        assert_eq!(kept(&shelf), [1, 2, 3]);
        shelf.put(Duration::ZERO, [4; 16], (), 20_000);
        shelf.forget_old(Duration::ZERO);
        assert_eq!(kept(&shelf), [4]);
        shelf.forget_old(Duration::from_secs(1));
        assert_eq!(shelf.bytes(), 0);
    }
}

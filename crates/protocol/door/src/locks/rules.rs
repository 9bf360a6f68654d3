//! Who has a lock, and who is next. Times are nanoseconds since the Unix epoch. They decide only when a lock changes hands:
//! neither tokens nor fences rest on them.

use bytes::Bytes;
use prost::Message;

use crate::records::{Lock, Waiter};
use aft_node::{ReadValue, ValueSource};

/// Each change writes all waiters.
pub(super) const WAITERS_MAX: usize = 1_000;
/// While a lock is free, a waiter loses its place if it sends no request for this long. So any number of dead waiters
/// together keep the lock free only once for this time.
const PATIENCE_NS: u64 = 2_000_000_000;
/// A time that is further ahead comes from a clock that was wrong.
const AHEAD_MAX_NS: u64 = 1_000_000_000;

#[derive(Clone, Copy)]
pub(super) enum Wish {
    Take { ttl_ms: u32, wait_ms: u32 },
    Renew { ttl_ms: u32, token: u64 },
    Release,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Answer {
    /// The lock has a new holder. The timestamp of the commit is its token.
    Granted {
        ttl_ms: u32,
    },
    /// The holder keeps the lock, with a new lease.
    Holds {
        ttl_ms: u32,
    },
    Waits {
        wait_ms: u32,
    },
    Held,
    Crowded,
    Lost,
    Released,
    /// The one who releases did not have the lock.
    Left,
}

fn nanos(ms: u32) -> u64 {
    u64::from(ms) * 1_000_000
}

impl Waiter {
    /// When the waiter loses its place, if the lock is free from `free_ns` on.
    fn lapses_ns(&self, free_ns: u64) -> u64 {
        let wait_ends = self.seen_ns.saturating_add(nanos(self.wait_ms));
        wait_ends.min(free_ns.max(self.seen_ns)).saturating_add(PATIENCE_NS)
    }
}

impl Lock {
    /// A lock without a record is free. So is one with a damaged record: the next grant fences its holder.
    pub(super) fn of(read: &ReadValue) -> Self {
        let (Some(value), ValueSource::Committed(version)) = (&read.value, &read.source) else {
            return Self::default();
        };
        let mut lock = Self::decode(value.clone()).unwrap_or_else(|error| {
            tracing::warn!(event = "lock.damaged", %error, "the record of a lock is damaged, so the lock counts as free");
            Self::default()
        });
        if lock.token == 0 && !lock.holder.is_empty() {
            lock.token = version.timestamp.0;
        }
        lock
    }

    pub(super) fn is_unused(&self) -> bool {
        self.holder.is_empty() && self.waiters.is_empty()
    }

    /// When the lease ends, or when the lock was released.
    fn free_ns(&self) -> u64 {
        self.since_ns.saturating_add(nanos(self.ttl_ms))
    }

    fn is_free(&self, now_ns: u64) -> bool {
        self.holder.is_empty() || now_ns >= self.free_ns()
    }

    fn place_of(&self, holder: &Bytes) -> Option<usize> {
        self.waiters.iter().position(|waiter| waiter.holder == holder)
    }

    /// Moves times from the future to the present, or the lock would stay taken until a clock that was set back has caught
    /// up. What they date has happened already, so no lease gets too short. Returns whether there was such a time.
    fn correct_times(&mut self, now_ns: u64) -> bool {
        let seen = self.waiters.iter_mut().map(|waiter| &mut waiter.seen_ns);
        let mut is_corrected = false;
        for time in seen.chain([&mut self.since_ns]) {
            if *time > now_ns.saturating_add(AHEAD_MAX_NS) {
                (*time, is_corrected) = (now_ns, true);
            }
        }
        is_corrected
    }

    /// Drops the waiters that seem dead. The one who asks is alive.
    fn drop_silent(&mut self, asker: &Bytes, now_ns: u64) {
        let free_ns = self.free_ns();
        self.waiters.retain(|waiter| waiter.holder == asker || now_ns < waiter.lapses_ns(free_ns));
    }

    pub(super) fn decide(&mut self, holder: &Bytes, wish: Wish, now_ns: u64) -> Answer {
        self.correct_times(now_ns);
        self.drop_silent(holder, now_ns);
        let holds = self.holder == holder;
        match wish {
            Wish::Renew { token, .. } if !holds || token != self.token => Answer::Lost,
            Wish::Take { ttl_ms, wait_ms } if !holds => self.take(holder, ttl_ms, wait_ms, now_ns),
            Wish::Take { ttl_ms, .. } | Wish::Renew { ttl_ms, .. } => {
                (self.since_ns, self.ttl_ms) = (now_ns, ttl_ms);
                Answer::Holds { ttl_ms }
            }
            Wish::Release if holds => {
                let waiters = std::mem::take(&mut self.waiters);
                *self = Self { since_ns: now_ns, waiters, ..Self::default() };
                Answer::Released
            }
            Wish::Release => {
                self.waiters.retain(|waiter| waiter.holder != holder);
                Answer::Left
            }
        }
    }

    fn take(&mut self, holder: &Bytes, ttl_ms: u32, wait_ms: u32, now_ns: u64) -> Answer {
        let place = self.place_of(holder);
        let is_next = self.is_free(now_ns) && place.unwrap_or(self.waiters.len()) == 0;
        if is_next || wait_ms == 0 {
            self.waiters.retain(|waiter| waiter.holder != holder);
        }
        if is_next {
            (self.holder, self.token) = (holder.clone(), 0);
            (self.since_ns, self.ttl_ms) = (now_ns, ttl_ms);
            return Answer::Granted { ttl_ms };
        }
        let waiter = Waiter { holder: holder.clone(), seen_ns: now_ns, wait_ms };
        match place {
            _ if wait_ms == 0 => return Answer::Held,
            Some(place) => self.waiters[place] = waiter,
            None if self.waiters.len() >= WAITERS_MAX => return Answer::Crowded,
            None => self.waiters.push(waiter),
        }
        Answer::Waits { wait_ms }
    }

    /// When a waiter must look at the lock again. `None` if its client must ask now: to take the lock, or to keep its place.
    pub(super) fn next_look_ns(mut self, holder: &Bytes, now_ns: u64) -> Option<u64> {
        if self.correct_times(now_ns) {
            return None;
        }
        self.drop_silent(holder, now_ns);
        let (place, free_ns) = (self.place_of(holder)?, self.free_ns());
        if !self.is_free(now_ns) {
            return Some(free_ns);
        }
        let (before, own) = (&self.waiters[..place], &self.waiters[place]);
        let is_next_ns = before.iter().map(|waiter| waiter.lapses_ns(free_ns)).max()?;
        let shows_life_ns = own.seen_ns.max(free_ns).saturating_add(PATIENCE_NS / 2);
        Some(is_next_ns.min(shows_life_ns)).filter(|look_ns| *look_ns > now_ns)
    }
}

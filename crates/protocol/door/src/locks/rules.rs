//! Who has a lock, and who is next. Times are nanoseconds since the Unix epoch. They decide only when a lock changes hands:
//! neither tokens nor fences rest on them.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use crate::records::{Lock, Waiter};
use aft_api::v1::LockStatus;
use aft_node::{ReadValue, ValueSource};

/// Each change writes all waiters.
pub(super) const WAITERS_MAX: usize = 1_000;
/// While a lock is free, a waiter loses its place if it sends no request for this long. So any number of dead waiters
/// together keep the lock free only once for this time.
const PATIENCE_NS: u64 = 2_000_000_000;
/// How long the record remembers a waiter that has given up. A request that is older than that has passed its deadline.
pub(super) const DEPARTED_FOR: Duration = Duration::from_secs(10);
/// A time that is further ahead comes from a clock that was wrong.
const AHEAD_MAX_NS: u64 = 1_000_000_000;

#[derive(Clone, Copy)]
pub(super) enum Wish {
    Take {
        ttl_ms: u32,
        wait_ms: u32,
    },
    Renew {
        ttl_ms: u32,
        token: u64,
    },
    /// `gives_up`: a Take of this holder may still come.
    Release {
        gives_up: bool,
    },
    Force {
        token: u64,
    },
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
        let seen =
            self.waiters.iter_mut().chain(&mut self.departed).map(|waiter| &mut waiter.seen_ns);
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
        let remembered_ns = now_ns.saturating_sub(DEPARTED_FOR.as_secs() * nanos(1_000));
        self.departed.retain(|one| one.seen_ns > remembered_ns);
        let holds = self.holder == holder;
        let has_departed = self.departed.iter().any(|one| one.holder == holder);
        match wish {
            Wish::Take { .. } if has_departed => Answer::Held,
            Wish::Renew { token, .. } if !holds || token != self.token => Answer::Lost,
            Wish::Take { ttl_ms, wait_ms } if !holds => self.take(holder, ttl_ms, wait_ms, now_ns),
            Wish::Take { ttl_ms, .. } | Wish::Renew { ttl_ms, .. } => {
                (self.since_ns, self.ttl_ms) = (now_ns, ttl_ms);
                Answer::Holds { ttl_ms }
            }
            Wish::Release { gives_up } => {
                if gives_up && !has_departed && self.departed.len() < WAITERS_MAX {
                    self.departed.push(Waiter {
                        holder: holder.clone(),
                        seen_ns: now_ns,
                        wait_ms: 0,
                    });
                }
                self.waiters.retain(|waiter| waiter.holder != holder);
                if holds { self.release(now_ns) } else { Answer::Left }
            }
            Wish::Force { token } if token == self.token => self.release(now_ns),
            Wish::Force { .. } => Answer::Left,
        }
    }

    fn release(&mut self, now_ns: u64) -> Answer {
        (self.holder, self.token) = (Bytes::new(), 0);
        (self.since_ns, self.ttl_ms) = (now_ns, 0);
        Answer::Released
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

    /// When each waiter must look at the lock again. A waiter is missing if its client must ask now: to take the lock, or to
    /// keep its place.
    pub(super) fn next_looks_ns(mut self, now_ns: u64) -> BTreeMap<Bytes, u64> {
        let mut looks = BTreeMap::new();
        if self.correct_times(now_ns) {
            return looks;
        }
        self.drop_silent(&Bytes::new(), now_ns);
        let (free_ns, is_free) = (self.free_ns(), self.is_free(now_ns));
        // When all earlier waiters have lost their places.
        let mut is_next_ns = 0;
        for waiter in self.waiters {
            let shows_life_ns = waiter.seen_ns.max(free_ns).saturating_add(PATIENCE_NS / 2);
            let look_ns = if is_free { is_next_ns.min(shows_life_ns) } else { free_ns };
            is_next_ns = is_next_ns.max(waiter.lapses_ns(free_ns));
            if look_ns > now_ns {
                looks.insert(waiter.holder, look_ns);
            }
        }
        looks
    }

    pub(super) fn status(mut self, name: String, now_ns: u64) -> LockStatus {
        self.correct_times(now_ns);
        self.drop_silent(&Bytes::new(), now_ns);
        let waiters = u32::try_from(self.waiters.len()).unwrap_or(u32::MAX);
        if self.is_free(now_ns) {
            return LockStatus { name, waiters, ..LockStatus::default() };
        }
        let left_ms = (self.free_ns() - now_ns).div_ceil(nanos(1));
        let lease_left_ms = u32::try_from(left_ms).unwrap_or(u32::MAX);
        LockStatus { name, token: self.token, lease_left_ms, waiters }
    }
}

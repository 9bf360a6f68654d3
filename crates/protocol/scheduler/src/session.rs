//! What a new call must see: the commits of all calls and puts that have been answered.

use std::time::Duration;

use aft_calls::SESSION_KEPT;
use aft_door::tokens;
use aft_node::{Origin, SessionToken};
use bytes::Bytes;

const ORIGINS_MAX: usize = 256;

/// Stands for the commits of one incarnation of a sidecar, up to a number.
struct Cumulative {
    origin: Origin,
    number: u64,
    token: Bytes,
    until: Duration,
}

pub(crate) struct Session {
    tokens: Vec<Cumulative>,
    /// Until then, a node may lack a commit for which there is no token.
    incomplete_until: Duration,
    /// The same, but only for the commits that this scheduler has heard of.
    own_incomplete_until: Duration,
}

impl Session {
    pub(crate) fn new(now: Duration) -> Self {
        // The tokens of an earlier scheduler have gone with it.
        Self { tokens: Vec::new(), incomplete_until: now + SESSION_KEPT, own_incomplete_until: now }
    }

    /// Adds the token of a commit. A commit without writes has an empty one.
    pub(crate) fn add(&mut self, now: Duration, token: &[u8]) {
        if token.is_empty() {
            return;
        }
        let until = now + SESSION_KEPT;
        self.tokens.retain(|kept| now < kept.until);
        let Some(mut token) = tokens::decode(token) else { return self.miss(until) };
        // The store does not always know the origin of a commit that it is asked about.
        let Some((origin, number)) = token.place.clone() else { return self.miss(until) };
        token.at = SessionToken::CUMULATIVE;
        let new = Cumulative { origin, number, token: tokens::encode(&token).into(), until };
        let is_full = self.tokens.len() >= ORIGINS_MAX;
        match self.tokens.iter_mut().find(|kept| kept.origin == new.origin) {
            Some(kept) if kept.number > number => kept.until = until,
            Some(kept) => *kept = new,
            None if is_full => self.miss(until),
            None => self.tokens.push(new),
        }
    }

    /// Notes that other schedulers answer calls, whose commits this one never hears of.
    pub(crate) fn share(&mut self) {
        self.incomplete_until = Duration::MAX;
    }

    fn miss(&mut self, until: Duration) {
        self.incomplete_until = self.incomplete_until.max(until);
        self.own_incomplete_until = until;
    }

    /// The tokens with which a request sees all answered commits. `None` if it needs a fresh read for that.
    pub(crate) fn tokens(&self, now: Duration) -> Option<Vec<Bytes>> {
        self.own_tokens(now).filter(|_| now >= self.incomplete_until)
    }

    /// The same for a request that needs to see only the commits of this scheduler.
    pub(crate) fn own_tokens(&self, now: Duration) -> Option<Vec<Bytes>> {
        let kept = self.tokens.iter().filter(|kept| now < kept.until);
        (now >= self.own_incomplete_until).then(|| kept.map(|kept| kept.token.clone()).collect())
    }
}

//! Bounds the questions that this client can make Anna queue for a dead storage node.
//!
//! Before a thread of Anna serves a name for the first time, it asks one storage thread for the name's replication factor. It
//! asks again for each repeated request. While that storage thread is dead, the questions queue. At 1,000 questions, the asking
//! thread stands still for all clients, and the dead node cannot join again.
//!
//! So each look-up counts as an open *question* until its routing thread answers for the key. Time writes no question off.
//! Each [`Standing`] of a key has a share of its own, so stuck keys of one kind hold up no other kind.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::FixedState;

use super::addresses::Addr;

/// Most open questions for one key, at one routing thread and in one share.
const PER_KEY_MAX: usize = 3;
/// Number of unanswered requests for a new key at a storage thread, from which each further try is vetted.
const DEFERRED_MAX: usize = 8;
/// Most keys whose unanswered requests are counted.
const DEFERRED_KEYS_MAX: usize = 4096;

/// What the client knows about the risk that a look-up queues a question.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    /// The routing thread has answered for the key before. It asks again only after its restart.
    Served,
    /// Nothing is known.
    New,
    /// The storage thread with the key's factor has just answered this client.
    Vetted,
    /// The key is metadata, which has no factor.
    Metadata,
}

impl Standing {
    /// Most open questions of this standing at one routing thread.
    pub(super) const fn share(self) -> usize {
        match self {
            Self::New => 32,
            Self::Vetted => 16,
            Self::Served | Self::Metadata => 24,
        }
    }
}

/// Whether a routing thread may get a look-up now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Admission {
    /// The look-up may leave, and counts in this share.
    Admitted(Standing),
    /// The shares are full of questions whose answers will probably come soon.
    Busy,
    /// The shares are full of questions that are overdue.
    Jammed,
}

/// A look-up that its routing thread has not answered.
pub(super) struct Question {
    pub(super) key: Arc<str>,
    pub(super) standing: Standing,
    /// Number of the message.
    pub(super) number: u64,
    /// Time after which the message cannot leave, and its answer is overdue.
    pub(super) until: Duration,
    pub(super) departed: bool,
}

impl Question {
    fn is_overdue(&self, now: Duration) -> bool {
        self.departed && now >= self.until
    }
}

/// The open questions; see the [module's page](self).
pub(super) struct Questions {
    /// By the number of the routing endpoint.
    open: Vec<Vec<Question>>,
    /// For each new key that a storage thread has left unanswered: that thread, and the number of these requests.
    deferred: HashMap<Arc<str>, (Addr, usize), FixedState>,
}

impl Questions {
    pub(super) fn new(endpoints: usize) -> Self {
        Self { open: (0..endpoints).map(|_| Vec::new()).collect(), deferred: HashMap::default() }
    }

    /// Finds room for a look-up in the first possible share of `standings`.
    pub(super) fn admit(
        &mut self,
        now: Duration,
        endpoint: usize,
        key: &str,
        standings: &[Standing],
    ) -> Admission {
        let Some(open) = self.open.get_mut(endpoint) else { return Admission::Jammed };
        // A message that never left has queued nothing.
        open.retain(|question| question.departed || now < question.until);
        let mut admission = Admission::Jammed;
        for &standing in standings {
            let share = || open.iter().filter(|question| question.standing == standing);
            if share().filter(|question| *question.key == *key).count() >= PER_KEY_MAX {
                continue;
            }
            if share().count() < standing.share() {
                return Admission::Admitted(standing);
            }
            if 2 * share().filter(|question| question.is_overdue(now)).count() < standing.share() {
                admission = Admission::Busy;
            }
        }
        admission
    }

    pub(super) fn asked(&mut self, endpoint: usize, question: Question) {
        if let Some(open) = self.open.get_mut(endpoint) {
            open.push(question);
        }
    }

    /// Notes that a message was handed to the network.
    pub(super) fn departed(&mut self, number: u64) {
        if let Some(question) = self.open.iter_mut().flatten().find(|one| one.number == number) {
            question.departed = true;
        }
    }

    /// Closes the questions for a key at one routing thread. The thread has the factor now, so none of them waits any more.
    pub(super) fn answered(&mut self, endpoint: usize, key: &str) {
        if let Some(open) = self.open.get_mut(endpoint) {
            open.retain(|question| *question.key != *key);
        }
    }

    /// The key of an overdue question at a routing thread. Metadata comes first, and the other keys take turns.
    pub(super) fn next_overdue(&mut self, now: Duration, endpoint: usize) -> Option<Arc<str>> {
        let open = self.open.get_mut(endpoint)?;
        let overdue = open.iter().enumerate().filter(|(_, question)| question.is_overdue(now));
        let (_, first) = overdue.min_by_key(|(_, one)| one.standing != Standing::Metadata)?;
        let key = first.key.clone();
        open.sort_by_key(|question| question.key == key);
        Some(key)
    }

    /// Notes that a storage thread has not answered a request for a key that may be new to it.
    pub(super) fn left_deferred(&mut self, thread: &Addr, key: &Arc<str>) {
        if self.deferred.len() >= DEFERRED_KEYS_MAX {
            self.deferred.retain(|_, (_, requests)| *requests >= DEFERRED_MAX);
        }
        if self.deferred.len() >= DEFERRED_KEYS_MAX {
            self.deferred.clear();
        }
        let (last, requests) =
            self.deferred.entry(key.clone()).or_insert_with(|| (thread.clone(), 0));
        *last = thread.clone();
        *requests += 1;
    }

    /// Notes that a storage thread has answered for a key.
    pub(super) fn served(&mut self, thread: &Addr, key: &str) {
        if self.deferred.get(key).is_some_and(|(deferring, _)| deferring == thread) {
            self.deferred.remove(key);
        }
    }

    /// Whether a storage thread seems to wait for the factor of a key.
    pub(super) fn is_deferred(&self, key: &str) -> bool {
        self.deferred.get(key).is_some_and(|(_, requests)| *requests >= DEFERRED_MAX)
    }
}

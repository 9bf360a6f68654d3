//! Work that has lost conflicts. Its next attempt takes a turn on the lost key, and after further losses gets precedence in the
//! node. No promise depends on this.
//!
//! The door knows the next attempt by its id. Work without an id of the caller is known by its connection.

use std::collections::VecDeque;
use std::time::Duration;

use crate::attempt::Attempt;
use crate::plan::{Plan, name_of};
use crate::task::{State, Task};
use aft_core::{Key, TransactionId};
use aft_node::{Event, Isolation, Now, PRECEDENCE_MAX, Precedence, Reliance};

/// The most losses that are remembered. The oldest one is forgotten first.
const LOSSES_MAX: usize = 256;
/// A loss is forgotten if no further attempt has begun within this time.
const RETRIED_WITHIN: Duration = Duration::from_secs(2);
/// After this number of losses, work gets precedence.
const FAVOURED_FROM: u32 = 2;
/// A favoured attempt first waits for the commits that are in flight. The wait doubles with each loss, up to the second time.
const SETTLING_MIN: Duration = Duration::from_millis(1);
const SETTLING_MAX: Duration = Duration::from_millis(128);
/// A precedence lasts this long in addition to twice the time of the last attempt.
const MARGIN: Duration = Duration::from_millis(20);

pub(crate) type Losses = VecDeque<Loss>;

pub(crate) struct Loss {
    id: TransactionId,
    connection: u64,
    /// The key of the last conflict.
    pub(crate) key: Key,
    count: u32,
    first_ns: u64,
    last: Duration,
    /// How long the last attempt ran.
    took: Duration,
    reliance: Reliance,
}

/// An attempt of work that has lost before.
pub(crate) struct Retry {
    pub(crate) loss: Loss,
    began: Duration,
}

impl State {
    /// Takes the loss of the work that a request begins again.
    pub(crate) fn take_loss(&mut self, plan: &Plan, connection: u64) -> Option<Retry> {
        let now = self.now.elapsed;
        self.losses.retain(|loss| now < loss.last + RETRIED_WITHIN);
        if self.losses.is_empty() || plan.isolation == Isolation::ReadAtomic {
            return None;
        }
        let id = plan.once.chosen_id().and_then(|id| name_of(id).ok());
        let is_it =
            |loss: &Loss| id.as_ref().map_or(loss.connection == connection, |id| *id == loss.id);
        let loss = self.losses.remove(self.losses.iter().position(is_it)?)?;
        Some(Retry { loss, began: now })
    }

    pub(crate) fn keep_loss(&mut self, loss: Loss) {
        if self.losses.len() == LOSSES_MAX {
            self.losses.pop_front();
        }
        self.losses.push_back(loss);
    }
}

impl Task {
    /// The loss of an attempt on a key. `before` is the attempt's own record, if it was a retry.
    pub(crate) fn loss(&self, attempt: &Attempt, key: Key, before: Option<Retry>) -> Loss {
        let (Now { wall_ns, elapsed }, id) = (self.now(), attempt.name.clone());
        let (count, first_ns, took, reliance) = match before {
            Some(Retry { loss, began }) => {
                (loss.count + 1, loss.first_ns, elapsed - began, loss.reliance)
            }
            None => (1, wall_ns, Duration::ZERO, Reliance::default()),
        };
        Loss {
            id,
            connection: self.caller.connection,
            key,
            count,
            first_ns,
            last: elapsed,
            took,
            reliance,
        }
    }

    /// Notes what a retry relies on, in case that it loses again.
    pub(crate) async fn note_reliance(
        &self,
        attempt: &Attempt,
        level: Isolation,
        retry: &mut Retry,
    ) {
        let attempt = attempt.stored.clone();
        retry.loss.reliance = self.consult(move |_, node| node.reliance(&attempt, level)).await;
    }

    /// Gives an attempt precedence, if its work has lost often enough. A caller that may only read holds no writer up.
    pub(crate) async fn favour(&self, attempt: &Attempt, plan: &Plan, retry: &mut Retry) {
        let Loss { count, first_ns, took, reliance, .. } = &retry.loss;
        if let Some(more) = count.checked_sub(FAVOURED_FROM).filter(|_| !self.caller.is_read_only())
            && !self.can_follow(plan).await
        {
            let settling = SETTLING_MAX.min(SETTLING_MIN * (1 << more.min(8)));
            let precedence = Precedence {
                node: self.shared.node.address.clone(),
                attempt: attempt.stored.clone(),
                since_ns: *first_ns,
                lasts: PRECEDENCE_MAX.min(2 * (*took + settling) + MARGIN),
                reliance: reliance.clone(),
            };
            let _ = self.ask(|request_id| Event::Favour { request_id, precedence }).await;
            self.wait(self.now().elapsed + settling, |_| false).await;
        }
        retry.began = self.now().elapsed;
    }

    /// Whether an earlier increment of this node has won the key back already.
    async fn can_follow(&self, plan: &Plan) -> bool {
        let Some(key) = plan.chained_key(self) else { return false };
        self.consult(move |now, node| node.can_follow(now, &key)).await
    }
}

impl From<Loss> for Retry {
    fn from(loss: Loss) -> Self {
        Self { began: loss.last, loss }
    }
}

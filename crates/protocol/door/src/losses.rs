//! Work that has lost conflicts. Its next attempt takes a turn on the lost key, and after further losses gets precedence in the
//! node. No promise depends on this.
//!
//! The door knows the next attempt by its id. Guarded work that comes again under a new id is known by its connection.
//!
//! In a transaction that travels in tokens, the first function that runs again gets the precedence, and the last one loses.
//! The loss waits here between the two.

use std::collections::VecDeque;
use std::time::Duration;

use crate::attempt::{Attempt, SUCCESSORS_MAX};
use crate::plan::{Plan, name_of};
use crate::task::{State, Task};
use aft_api::ids;
use aft_core::{Key, TransactionId};
use aft_node::{Event, Isolation, Now, PRECEDENCE_MAX, Precedence, Reliance};

/// The most losses that are remembered. The oldest one is forgotten first.
const LOSSES_MAX: usize = 256;
/// A loss is forgotten if no further attempt has begun within this time.
const RETRIED_WITHIN: Duration = Duration::from_secs(2);
/// After this number of losses, work gets precedence.
const FAVOURED_FROM: u32 = 2;
/// From this number of losses on, the error says that precedence does not help.
const STARVED_FROM: u32 = FAVOURED_FROM + 2;
/// A favoured attempt first waits for the commits that are in flight. The wait doubles with each loss, up to the second time.
const SETTLING_MIN: Duration = Duration::from_millis(1);
const SETTLING_MAX: Duration = Duration::from_millis(128);
/// A precedence lasts this long in addition to twice the time of the last attempt.
const MARGIN: Duration = Duration::from_millis(20);

pub(crate) type Losses = VecDeque<Loss>;

pub(crate) struct Loss {
    id: TransactionId,
    /// `None` for a transaction in tokens, whose next try may begin on any connection.
    pub(crate) connection: Option<u64>,
    /// The key of the last conflict.
    pub(crate) key: Key,
    count: u32,
    first_ns: u64,
    last: Duration,
    /// How long the last attempt ran.
    took: Duration,
    reliance: Reliance,
    /// Whether the next try has begun, and goes on in a token.
    is_handed_on: bool,
}

/// An attempt of work that has lost before.
pub(crate) struct Retry {
    pub(crate) loss: Loss,
    began: Duration,
}

impl Loss {
    /// What the user can do, if the work loses although it has precedence.
    pub(crate) fn advice(&self) -> Option<String> {
        (self.count >= STARVED_FROM).then(|| {
            format!(
                "It has lost {} times in a row: only writers on this sidecar and its peers wait for it, for at most \
                 {PRECEDENCE_MAX:?}. Read or increment the key as the last thing before the commit, or let all its writers \
                 hold one lock",
                self.count
            )
        })
    }
}

impl Retry {
    /// The loss of a try that goes on in a token. As a [`Retry`], it has the same beginning again.
    pub(crate) fn handed_on(self, attempt: &Attempt) -> Loss {
        Loss {
            id: attempt.name.clone(),
            connection: None,
            last: self.began,
            is_handed_on: true,
            ..self.loss
        }
    }
}

impl State {
    /// Takes the loss of the work that a request has begun again, under the id `in_use`.
    pub(crate) fn take_loss(
        &mut self,
        plan: &Plan,
        in_use: &str,
        connection: u64,
    ) -> Option<Retry> {
        let began = self.now.elapsed;
        if self.losses.is_empty() {
            return None;
        }
        // The level says nothing here: a later step, such as an increment, may raise it.
        let next = |id: &String| (id != in_use).then(|| ids::successor(id));
        let tried = std::iter::successors(plan.once.id.clone(), next).take(SUCCESSORS_MAX);
        let tried: Vec<_> = tried.filter_map(|id| name_of(&id).ok()).collect();
        let may_have_new_id =
            plan.level.in_force() > Isolation::ReadAtomic && plan.once.chosen_id().is_none();
        let loss = self.take_last_loss(|loss| tried.contains(&loss.id)).or_else(|| {
            self.take_last_loss(|loss| may_have_new_id && loss.connection == Some(connection))
        })?;
        Some(Retry { loss, began })
    }

    /// Takes the loss of the transaction that a later function ends.
    pub(crate) fn take_loss_of(&mut self, attempt: &Attempt) -> Option<Retry> {
        self.take_last_loss(|loss| loss.id == attempt.name).map(Retry::from)
    }

    /// Takes the loss of a transaction whose next try begins with a later function.
    pub(crate) fn take_loss_for_rerun(&mut self, attempt: &Attempt) -> Option<Retry> {
        self.take_last_loss(|loss| loss.id == attempt.name && !loss.is_handed_on).map(Retry::from)
    }

    fn take_last_loss(&mut self, is_it: impl Fn(&Loss) -> bool) -> Option<Loss> {
        let now = self.now.elapsed;
        // A try in tokens may use its whole precedence before it commits.
        let runs_for =
            |loss: &Loss| if loss.is_handed_on { PRECEDENCE_MAX } else { Duration::ZERO };
        self.losses.retain(|loss| now < loss.last + runs_for(loss) + RETRIED_WITHIN);
        self.losses.remove(self.losses.iter().rposition(is_it)?)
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
            connection: Some(self.caller.connection),
            key,
            count,
            first_ns,
            last: elapsed,
            took,
            reliance,
            is_handed_on: false,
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

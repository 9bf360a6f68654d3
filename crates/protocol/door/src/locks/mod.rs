//! Locks with fencing.
//!
//! A lock is three keys:
//!
//! | key | value | written by |
//! | --- | --- | --- |
//! | `_aft.groups/.locks/record/NAME` | the [`Lock`](crate::records::Lock): holder, lease and waiters | each change |
//! | `_aft.groups/.locks/fence/NAME` | none; the timestamp of its version is the token | a grant; a release deletes it |
//! | `_aft.groups/.locks/used/NAME` | always deleted | fenced transactions, on stores with claims |
//!
//! Fenced transactions guard only the second key, so renewals and waiters do not disturb them.
//!
//! `rules` decides who has the lock. `batches` gathers the requests about one lock, and `change` commits their decisions
//! together. `waiting` lets a request wait, `fence` binds a transaction to a lock, and `listing` shows locks to operators.

mod batches;
mod change;
mod fence;
mod listing;
mod rules;
mod waiting;

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use sha2::{Digest, Sha256};

use crate::Caller;
use crate::failure::invalid;
use crate::plan::{self, Plan};
use crate::task::Task;
use aft_api::ErrorCode;
use aft_api::reserved::LOCKS;
use aft_api::v1::step::Step as Sent;
use aft_api::v1::{self, Failure, Lease, StepResult};
use aft_core::{Key, TransactionId, abbreviated};
use aft_storage::GuardSupport;
use change::Changed;
use rules::{Answer, Wish};

pub(crate) use fence::{Fence, as_lost};
pub(crate) use waiting::{Waiters, before};

const NAME_BYTES_MAX: usize = 512;
const TTL_MS: RangeInclusive<u32> = 100..=86_400_000;
const DEFAULT_TTL_MS: u32 = 30_000;
/// The folder of the keys that fenced transactions guard.
const FENCE: &str = aft_storage::hints::FENCES;
const RECORD: &str = "record/";

/// A request about locks that is valid and allowed.
pub(crate) enum Request {
    Change(Ask),
    List(v1::Locks),
}

/// An acquire or a release.
pub(crate) struct Ask {
    name: Name,
    /// A digest of the holder's text and its owner.
    holder: Bytes,
    wish: Wish,
}

/// The name of a lock, with its keys.
struct Name {
    text: String,
    record: Key,
    fence: Key,
    used: Key,
}

impl Name {
    fn of(text: String) -> Result<Self, Failure> {
        if text.is_empty() || text.len() > NAME_BYTES_MAX {
            let why = format!("the name of a lock has 1 to {NAME_BYTES_MAX} bytes");
            return Err(invalid("lock", why));
        }
        let key = |kind: &str| {
            Key::parse(&[LOCKS, kind, &text].concat()).map_err(|why| invalid("lock", why))
        };
        Ok(Self { record: key(RECORD)?, fence: key(FENCE)?, used: key("used/")?, text })
    }
}

fn lost(name: &str) -> Failure {
    let why = format!("the lock {:?} has a later holder, or was released", abbreviated(name));
    Failure::new(ErrorCode::LockLost, "lock_lost", why).about(name)
}

/// Refuses a request about a lock if the store cannot check a fence.
pub(crate) fn check_store(guards: GuardSupport) -> Result<(), Failure> {
    let GuardSupport::Nothing(why) = guards else { return Ok(()) };
    let why = format!("locks need a store with isolation levels: {why}");
    Err(Failure::new(ErrorCode::Unsupported, "not_guarded", why))
}

impl Request {
    /// Takes a step about locks out of a request, if it has one.
    pub(crate) fn take(
        steps: &mut Vec<v1::Step>,
        caller: &Caller,
    ) -> Result<Option<Self>, Failure> {
        let is_ours = |step: &v1::Step| {
            matches!(step.step, Some(Sent::Acquire(_) | Sent::Release(_) | Sent::Locks(_)))
        };
        if !steps.iter().any(is_ours) {
            return Ok(None);
        }
        let (wish, name, holder) =
            match steps.pop().filter(|_| steps.is_empty()).and_then(|one| one.step) {
                Some(Sent::Acquire(acquire)) => (wish_of(&acquire)?, acquire.name, acquire.holder),
                Some(Sent::Release(release)) => (end_of(&release)?, release.name, release.holder),
                Some(Sent::Locks(locks)) => return Ok(Some(Self::List(locks))),
                _ => {
                    let why = "acquire, release and locks are the only step of their request";
                    return Err(invalid("request", why));
                }
            };
        let name = Name::of(name)?;
        caller.may_write(&name.text)?;
        let holder = match wish {
            Wish::Force { .. } => Bytes::new(),
            _ => digest(&holder, caller)?,
        };
        Ok(Some(Self::Change(Ask { name, holder, wish })))
    }
}

fn end_of(release: &v1::Release) -> Result<Wish, Failure> {
    match release.token {
        0 => Ok(Wish::Release { gives_up: release.gives_up }),
        token if release.holder.is_empty() && !release.gives_up => Ok(Wish::Force { token }),
        _ => Err(invalid("lock", "a release by force has only a name and a token")),
    }
}

fn wish_of(acquire: &v1::Acquire) -> Result<Wish, Failure> {
    let v1::Acquire { ttl_ms, wait_ms, token, .. } = *acquire;
    let ttl_ms = if ttl_ms == 0 { DEFAULT_TTL_MS } else { ttl_ms };
    if !TTL_MS.contains(&ttl_ms) {
        let (min, max) = TTL_MS.into_inner();
        return Err(invalid("lock", format!("ttl_ms is {ttl_ms}; allowed are {min} to {max}")));
    }
    plan::wait(wait_ms)?;
    match (token, wait_ms) {
        (0, _) => Ok(Wish::Take { ttl_ms, wait_ms }),
        (_, 0) => Ok(Wish::Renew { ttl_ms, token }),
        _ => Err(invalid("lock", "the renewal of a lease takes no wait_ms")),
    }
}

/// Holders are apart as ids are: no owner can name the holder of another.
fn digest(holder: &str, caller: &Caller) -> Result<Bytes, Failure> {
    let why = |_| invalid("lock", "the holder of a lock is a text of 1 to 256 bytes");
    let stored = caller.stored_id(&TransactionId::of(holder).map_err(why)?)?;
    Ok(Bytes::copy_from_slice(&Sha256::digest(stored.as_str())[..16]))
}

pub(crate) async fn serve(
    task: &mut Task,
    plan: &Plan,
    request: &Request,
) -> Result<StepResult, Failure> {
    match request {
        Request::Change(ask) => serve_change(task, plan, ask).await,
        Request::List(locks) => listing::list_locks(task, locks).await,
    }
}

async fn serve_change(task: &mut Task, plan: &Plan, request: &Ask) -> Result<StepResult, Failure> {
    let name = &request.name;
    let changed = batches::apply(task, plan, request).await?;
    let lease = match changed.answer {
        Answer::Granted { ttl_ms } | Answer::Holds { ttl_ms } => {
            if matches!(request.wish, Wish::Take { .. }) {
                // The new holder must see what the earlier ones have committed on other nodes.
                task.refresh().await?;
            }
            Some(lease(task, &changed, ttl_ms)?)
        }
        Answer::Waits { wait_ms } => {
            let until = task.asked_at + millis(wait_ms);
            waiting::wait(task, request, until).await;
            None
        }
        Answer::Released | Answer::Left => {
            task.state().wake_waiters_of(name.fence.as_str());
            None
        }
        Answer::Held => {
            let shown = abbreviated(&name.text);
            let why = format!("another holder has the lock {shown:?}, or has waited longer for it");
            return Err(Failure::new(ErrorCode::LockHeld, "lock_held", why).about(&name.text));
        }
        Answer::Crowded => {
            let why = format!("the lock has {} waiters; try again later", rules::WAITERS_MAX);
            return Err(
                Failure::new(ErrorCode::Overloaded, "too_many_waiters", why).about(&name.text)
            );
        }
        Answer::Lost => return Err(lost(&name.text)),
    };
    Ok(StepResult { lease, ..StepResult::default() })
}

/// The lease as its holder counts it: from the request, which has arrived after it was sent.
fn lease(task: &Task, changed: &Changed, ttl_ms: u32) -> Result<Lease, Failure> {
    let before = changed.at.saturating_sub(task.asked_at).as_millis();
    let before = u32::try_from(before).unwrap_or_default();
    let valid_ms = before.saturating_add(ttl_ms);
    if task.now().elapsed >= task.asked_at + millis(valid_ms) {
        let why = format!(
            "the store has taken longer than the lease of {ttl_ms} ms; try again, or choose a longer one"
        );
        return Err(Failure::new(ErrorCode::StoreTimeout, "lease_ended", why));
    }
    Ok(Lease { token: changed.token, valid_ms, renew_ms: before.saturating_add(ttl_ms / 3) })
}

fn millis(ms: u32) -> Duration {
    Duration::from_millis(ms.into())
}

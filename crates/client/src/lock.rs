//! Locks with leases and fencing tokens.

use std::fmt;
use std::time::Duration;

use aft_api::v1::{self, TransactRequest, step::Step};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::exchange::id_without_age;
use crate::lease::Validity;
use crate::outage::{Outage, WAIT_MAX, alone, millis};
use crate::retries::Refusal;
use crate::{Client, Error, ErrorCode, LockStatus};

/// How [`Client::lock`] takes a lock.
#[derive(Debug, Clone)]
#[must_use]
pub struct LockOptions {
    ttl: Duration,
    wait: Duration,
}

impl Default for LockOptions {
    fn default() -> Self {
        Self { ttl: Duration::from_secs(30), wait: Duration::MAX }
    }
}

impl LockOptions {
    /// The length of the lease, from 100 ms to one day. The default is 30 s.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// How long the caller waits for its turn. The default is for ever.
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }
}

/// A lock that this process has taken. A task of the runtime renews its lease.
///
/// Dropping the lock releases it without waiting for the reply. A program that is about to end calls [`release`](Self::release).
#[must_use = "the lock is released when it is dropped"]
pub struct Lock {
    holder: Holder,
    token: u64,
    validity: Validity,
    renewals: AbortHandle,
}

/// One use of a lock. When it is dropped, it gives up the lock or its place among the waiters.
struct Holder {
    client: Client,
    step: v1::Acquire,
    /// No reply has granted the lock, so a request for it may still be on its way.
    is_waiting: bool,
    is_released: bool,
}

/// A lease by the clock of this process.
struct Lease {
    token: u64,
    valid_until: Instant,
    renew_at: Instant,
}

impl Client {
    /// Takes a lock, after all who have asked for it earlier. If the wait ends first, the error is
    /// [`ErrorCode::LockHeld`].
    ///
    /// After the sidecar's first reply, the wait outlasts a restart of the sidecar or of its store.
    pub async fn lock(
        &self,
        name: impl Into<String>,
        options: &LockOptions,
    ) -> Result<Lock, Error> {
        let step = v1::Acquire {
            name: name.into(),
            holder: id_without_age()?,
            ttl_ms: millis(options.ttl).max(1),
            ..v1::Acquire::default()
        };
        let mut holder =
            Holder { client: self.clone(), step, is_waiting: true, is_released: false };
        let Lease { token, valid_until, renew_at } = match holder.take(options.wait).await {
            Ok(lease) => lease,
            Err(error) => {
                // The sidecar has answered the last request, so none is on its way.
                holder.is_waiting = error.code != ErrorCode::LockHeld;
                return Err(error);
            }
        };
        holder.is_waiting = false;
        let validity = Validity::until(valid_until);
        let step = v1::Acquire { token, ..holder.step.clone() };
        let renewals = tokio::spawn(renew(self.clone(), step, renew_at, validity.clone()));
        Ok(Lock { holder, token, validity, renewals: renewals.abort_handle() })
    }

    /// Shows the token, the lease and the number of waiters of a lock. The token of a free lock is 0.
    pub async fn lock_status(&self, name: impl Into<String>) -> Result<LockStatus, Error> {
        let step = v1::Locks { name: name.into(), start_after: String::new() };
        if step.name.is_empty() {
            return Err(Error::new(ErrorCode::Invalid, "the name of the lock is empty"));
        }
        self.queue_step(Step::Locks(step)).await?.locks.pop().ok_or_else(Error::incomplete_reply)
    }

    /// Lists the locks that have a holder or a waiter.
    pub async fn locks(&self) -> Result<Vec<LockStatus>, Error> {
        let (mut step, mut locks) = (v1::Locks::default(), Vec::new());
        loop {
            let page = self.queue_step(Step::Locks(step.clone())).await?;
            locks.extend(page.locks);
            if page.next.is_empty() {
                return Ok(locks);
            }
            step.start_after = page.next;
        }
    }

    /// Takes a lock away from the holder with this token. Its fenced transactions fail from now on, and its next renewal does.
    pub async fn release_by_force(&self, name: impl Into<String>, token: u64) -> Result<(), Error> {
        let release = v1::Release { name: name.into(), token, ..v1::Release::default() };
        self.queue_step(Step::Release(release)).await.map(drop)
    }

    async fn lease(&self, step: v1::Acquire) -> Result<Option<Lease>, Refusal> {
        let sent = Instant::now();
        let after = |ms: u32| sent + Duration::from_millis(ms.into());
        let result = self.try_step(alone(Step::Acquire(step))).await?;
        Ok(result.lease.map(|lease| Lease {
            token: lease.token,
            valid_until: after(lease.valid_ms),
            renew_at: after(lease.renew_ms),
        }))
    }
}

impl Lock {
    /// The name of the lock.
    pub fn name(&self) -> &str {
        &self.holder.step.name
    }

    /// The fencing token: greater than the tokens of all earlier holders, and below 2^63.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Whether another holder may have the lock. A lock that is lost stays lost.
    pub fn is_lost(&self) -> bool {
        self.validity.end().is_none()
    }

    /// The rest of the lease, unless a renewal extends it. 0 if the lock is lost.
    pub fn lease_left(&self) -> Duration {
        self.validity.end().map_or(Duration::ZERO, |end| end - Instant::now())
    }

    /// Waits until the lock is lost.
    pub async fn lost(&self) {
        self.validity.ended().await;
    }

    /// Releases the lock, unless another holder has it. After an error, the lock ends with its lease.
    pub async fn release(mut self) -> Result<(), Error> {
        self.renewals.abort();
        let mut outage = Outage::default();
        loop {
            let Err(refusal) = self.holder.client.try_step(self.holder.release()).await else {
                self.holder.is_released = true;
                return Ok(());
            };
            let Some(end) = self.validity.end().filter(|_| refusal.may_pass()) else {
                return Err(refusal.error);
            };
            outage.pause("the release of a lock", &refusal, end - Instant::now()).await;
        }
    }
}

impl Holder {
    async fn take(&self, wait: Duration) -> Result<Lease, Error> {
        let began = Instant::now();
        let left = || wait.saturating_sub(began.elapsed());
        let mut outage = Outage::default();
        loop {
            let step = v1::Acquire { wait_ms: millis(left().min(WAIT_MAX)), ..self.step.clone() };
            match self.client.lease(step).await {
                Ok(Some(lease)) if Instant::now() < lease.valid_until => return Ok(lease),
                Ok(_) => outage = Outage::default(),
                Err(refusal) => {
                    // A wrong address must not look like a lock that is taken.
                    let has_reply = refusal.advice.is_some() || self.client.is_greeted();
                    if !has_reply || !refusal.may_pass() || left().is_zero() {
                        return Err(refusal.error);
                    }
                    outage.pause("the wait for a lock", &refusal, left()).await;
                }
            }
        }
    }

    fn release(&self) -> TransactRequest {
        let (name, holder) = (self.step.name.clone(), self.step.holder.clone());
        alone(Step::Release(v1::Release { name, holder, token: 0, gives_up: self.is_waiting }))
    }
}

/// Renews a lease until it is lost.
async fn renew(client: Client, step: v1::Acquire, mut renew_at: Instant, validity: Validity) {
    let mut outage = Outage::default();
    let why = loop {
        sleep_until(renew_at).await;
        let Some(end) = validity.end() else { break "its lease has ended".to_owned() };
        match timeout_at(end, client.lease(step.clone())).await {
            Ok(Ok(Some(lease))) => {
                validity.extend(lease.valid_until);
                (outage, renew_at) = (Outage::default(), lease.renew_at);
            }
            Ok(Err(refusal)) if refusal.may_pass() => {
                outage.pause("the renewal of a lock", &refusal, (end - Instant::now()) / 2).await;
            }
            Ok(Err(refusal)) => break refusal.error.to_string(),
            Ok(Ok(None)) => break Error::incomplete_reply().to_string(),
            Err(_) => break "no renewal has succeeded in time".to_owned(),
        }
    };
    validity.revoke();
    let name = step.name;
    tracing::warn!(event = "client.lock_lost", "the Rust client has lost the lock {name:?}: {why}");
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.renewals.abort();
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        if !self.is_released {
            self.client.transport.tell(self.release());
        }
    }
}

impl fmt::Debug for Lock {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Lock").field(&self.name()).field(&self.token).finish()
    }
}

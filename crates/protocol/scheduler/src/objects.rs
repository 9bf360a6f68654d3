//! The gets and puts of clients, among them the waits for futures.

use std::time::Duration;

use aft_api::reserved::STEM;
use aft_api::v1::{Failure, Merge, TransactResponse, step};
use aft_calls::{LAG_MAX, key_digest};
use aft_core::Key;
use bytes::Bytes;

use crate::call::{CallNumber, Caller};
use crate::errands::{Errand, Purpose, change, first_entry};
use crate::scheduler::{Reply, RequestId, Scheduler, Timer};

/// Cloudburst's client polls a future without a pause, and can look at its own time-out only between two gets.
const WAIT_MAX: Duration = Duration::from_millis(500);

impl Scheduler {
    pub(crate) fn get_object(&mut self, request: RequestId, key: String) {
        if let Some(number) = self.calls.with_future(&key) {
            return self.wait_for_future(request, number);
        }
        let is_future =
            Key::parse(&key).is_ok_and(|key| key.is_future() || key.is_expiring_future());
        let mut errand = Errand::get(vec![key], Purpose::GetObject(request));
        // Only a call writes a future, so the session is enough, and spares the node a look at the store's log.
        if let Some(after) = self.session.tokens(self.now).filter(|_| is_future) {
            errand.request.fresh = false;
            errand.request.after = after;
            errand.request.lag_max_ms = u32::try_from(LAG_MAX.as_millis()).unwrap_or(u32::MAX);
        }
        self.errands.submit(errand);
    }

    pub(crate) fn end_get(&mut self, request: RequestId, read: Result<TransactResponse, Failure>) {
        // Anna's protocol has no other way to refuse a get.
        if let Err(failure) = &read {
            log_refusal(&failure.detail);
        }
        self.reply(request, Reply::Entry(first_entry(read)));
    }

    fn wait_for_future(&mut self, request: RequestId, number: CallNumber) {
        let caller = self.calls.get_mut(number).map(|call| &mut call.caller);
        if let Some(Caller::Future { waiters, .. }) = caller {
            let timer = self.timers.set(self.now + WAIT_MAX, Timer::Waiter(number, request));
            waiters.push((request, timer));
            self.waiters += 1;
        }
    }

    /// Tells a client that a future has no value yet.
    pub(crate) fn end_wait(&mut self, number: CallNumber, request: RequestId) {
        let caller = self.calls.get_mut(number).map(|call| &mut call.caller);
        if let Some(Caller::Future { waiters, .. }) = caller {
            waiters.retain(|(waiter, _)| *waiter != request);
            self.waiters -= 1;
            self.reply(request, Reply::Entry(None));
        }
    }

    pub(crate) fn put_object(&mut self, request: RequestId, key: String, value: Bytes) {
        if self.may_write(request, &key) {
            let purpose = Purpose::WriteObject(request, key_digest(&key));
            let errand = Errand::put(vec![change(key, value, None)], purpose);
            self.errands.submit(errand.published(self.config.publishes));
        }
    }

    /// A merge may take effect twice, and so needs no id.
    pub(crate) fn merge_object(&mut self, request: RequestId, merge: Merge) {
        if self.may_write(request, &merge.key) {
            let purpose = Purpose::WriteObject(request, key_digest(&merge.key));
            let errand = Errand::step(step::Step::Merge(merge), purpose);
            self.errands.submit(errand.published(self.config.publishes));
        }
    }

    fn may_write(&mut self, request: RequestId, key: &str) -> bool {
        let Err(why) = check_writable(key) else { return true };
        log_refusal(&why);
        self.reply(request, Reply::Written(Err(why)));
        false
    }

    pub(crate) fn end_write(
        &mut self,
        request: RequestId,
        written: Result<TransactResponse, Failure>,
    ) {
        let written = written.map(drop).map_err(|failure| failure.detail);
        self.reply(request, Reply::Written(written.inspect_err(|why| log_refusal(why))));
    }
}

/// Checks a key that a client names for a write. The error is for that client.
pub(crate) fn check_writable(key: &str) -> Result<(), String> {
    if key.starts_with(STEM) {
        return Err(format!("the keys that begin with {STEM} are reserved"));
    }
    Key::parse(key).map(drop).map_err(|why| why.to_string())
}

fn log_refusal(why: &str) {
    tracing::info!(event = "scheduler.request_refused", "a get or a put is refused: {why:?}");
}

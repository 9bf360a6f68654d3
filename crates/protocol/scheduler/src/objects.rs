//! The gets and puts of clients.

use std::time::Duration;

use aft_api::reserved::STEM;
use aft_api::v1::{Change, Failure, Merge, Step, TransactResponse, step};
use aft_calls::{Fault, FaultKind, key_digest};
use aft_core::Key;
use bytes::Bytes;

use crate::errands::{Errand, Purpose, change, entries_of, first_entry, request_for_id};
use crate::retries::is_temporary;
use crate::scheduler::{Reply, RequestId, Scheduler};
use crate::waiting::{Form, is_future};

/// Cloudburst's client polls a future without a pause, and can look at its own time-out only between two gets.
const WAIT_MAX: Duration = Duration::from_millis(500);

impl Scheduler {
    pub(crate) fn get_object(&mut self, request: RequestId, key: String) {
        if let Some(number) = self.calls.with_future(&key) {
            return self.wait_for_call(number, request, Form::Entry, WAIT_MAX);
        }
        self.read_object(request, key);
    }

    pub(crate) fn read_object(&mut self, request: RequestId, key: String) {
        // Only a call writes a future, so the session is enough.
        let session = self.session.tokens(self.now).filter(|_| is_future(&key));
        self.errands.submit(Errand::get(vec![key], Purpose::GetObject(request)).after(session));
    }

    pub(crate) fn end_get(&mut self, request: RequestId, read: Result<TransactResponse, Failure>) {
        // Anna's protocol has no other way to refuse a get.
        if let Err(failure) = &read {
            log_refusal(&failure.detail);
        }
        self.reply(request, Reply::Entry(first_entry(read)));
    }

    pub(crate) fn read_objects(&mut self, request: RequestId, keys: Vec<String>) {
        self.submit_with_deadline(Errand::get(keys, Purpose::Read(request)));
    }

    pub(crate) fn end_read(&mut self, request: RequestId, read: Result<TransactResponse, Failure>) {
        let entries = read.map(|response| entries_of(response).collect());
        self.reply(request, Reply::Entries(entries.map_err(|failure| fault_of(failure, false))));
    }

    pub(crate) fn make_id(&mut self, request: RequestId) {
        self.submit_with_deadline(Errand::new(request_for_id(), Purpose::NewId(request)));
    }

    pub(crate) fn write_objects(
        &mut self,
        request: RequestId,
        id: String,
        changes: Vec<Change>,
        merges: Vec<Merge>,
    ) {
        let keys = || changes.iter().map(|put| &put.key).chain(merges.iter().map(|set| &set.key));
        if let Err(text) = keys().try_for_each(|key| check_writable(key)) {
            return self.reply(request, Reply::NextId(Err(Fault { text, ..Fault::default() })));
        }
        let purpose = Purpose::Write(request, keys().map(|key| key_digest(key)).collect());
        let mut errand = Errand::put(changes, purpose).under_id(id);
        errand.add_steps(merges.into_iter().map(|set| Step { step: Some(step::Step::Merge(set)) }));
        self.submit_with_deadline(errand.published(self.config.publishes));
    }

    pub(crate) fn give_next_id(
        &mut self,
        request: RequestId,
        result: Result<TransactResponse, Failure>,
        is_in_doubt: bool,
    ) {
        let id = result.map(|response| response.next_id);
        self.reply(request, Reply::NextId(id.map_err(|failure| fault_of(failure, is_in_doubt))));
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

fn fault_of(failure: Failure, is_in_doubt: bool) -> Fault {
    let (kind, text) = match failure.detail.clone() {
        why if is_in_doubt => (FaultKind::InDoubt, format!("{why}; the put may have taken effect")),
        why if is_temporary(&failure) => (FaultKind::Unavailable, why),
        why => (FaultKind::Other, why),
    };
    Fault { kind: kind.into(), text, ..Fault::default() }
}

fn log_refusal(why: &str) {
    tracing::info!(event = "scheduler.request_refused", "a get or a put is refused: {why:?}");
}

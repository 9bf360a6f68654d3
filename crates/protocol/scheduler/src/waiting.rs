//! The clients that wait for a future, whose call may be at this scheduler or at another one.

use std::time::Duration;

use aft_api::v1::{Entry, Failure, Get, TransactResponse, step};
use aft_calls::CallResult;
use aft_core::Key;
use aft_core::timers::TimerId;
use prost::Message;

use crate::answering::result_in;
use crate::call::{Call, CallNumber, Caller};
use crate::errands::{Errand, Purpose, entries_of};
use crate::names::record_key;
use crate::scheduler::{Awaited, Reply, RequestId, Scheduler, Timer};

/// The pause between two looks at the call of another scheduler doubles from the first value to the second.
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// The kind of reply that a client expects.
#[derive(Clone, Copy)]
pub(crate) enum Form {
    Entry,
    Awaited,
}

pub(crate) struct Waiter {
    request: RequestId,
    form: Form,
    timer: TimerId,
}

/// The wait for a call that this scheduler does not have.
pub(crate) struct Poll {
    request: RequestId,
    future: String,
    until: Duration,
    pause: Duration,
    /// The version of the record, so that its arguments travel only once.
    record_ns: u64,
}

pub(crate) fn is_future(key: &str) -> bool {
    Key::parse(key).is_ok_and(|key| key.is_future() || key.is_expiring_future())
}

impl Scheduler {
    pub(crate) fn await_future(&mut self, request: RequestId, future: String, patience: Duration) {
        if let Some(number) = self.calls.with_future(&future) {
            return self.wait_for_call(number, request, Form::Awaited, patience);
        }
        if !is_future(&future) {
            return self.reply(request, Reply::Awaited(Awaited::Unknown));
        }
        let until = self.now + patience;
        let errand =
            self.look_at(Poll { request, future, until, pause: FIRST_PAUSE, record_ns: 0 });
        self.errands.submit(errand);
    }

    /// One commit deletes the record and writes the future, so an atomic read finds one of the two.
    fn look_at(&self, poll: Poll) -> Errand {
        let keys = vec![poll.future.clone(), record_key(&poll.future)];
        let get = Get { keys, known_versions: vec![0, poll.record_ns], ..Get::default() };
        let until = Some(poll.until);
        let errand = Errand::step(step::Step::Get(get), Purpose::Await(Box::new(poll)));
        errand.with_reserved_keys().after(self.session.tokens(self.now)).until(until)
    }

    pub(crate) fn continue_poll(&mut self, poll: Poll, read: Result<TransactResponse, Failure>) {
        let entries: Vec<_> = read.into_iter().flat_map(entries_of).collect();
        // A call in the memory of another scheduler leaves no trace in the store.
        let may_be_hidden = self.has_peers && !self.config.stores_calls;
        let awaited = match <[Entry; 2]>::try_from(entries) {
            Ok([Entry { value: Some(value), .. }, _]) => Awaited::Ended(result_in(value)),
            Ok([_, record]) if record.timestamp_ns == 0 && !may_be_hidden => Awaited::Unknown,
            Ok([_, record]) if self.now + poll.pause < poll.until => {
                let pause = (2 * poll.pause).min(PAUSE_MAX);
                let errand = self.look_at(Poll { pause, record_ns: record.timestamp_ns, ..poll });
                return self.submit_later(pause / 2, errand);
            }
            _ => Awaited::Pending,
        };
        self.reply(poll.request, Reply::Awaited(awaited));
    }

    pub(crate) fn wait_for_call(
        &mut self,
        number: CallNumber,
        request: RequestId,
        form: Form,
        patience: Duration,
    ) {
        let caller = self.calls.get_mut(number).map(|call| &mut call.caller);
        if let Some(Caller::Future { waiters, .. }) = caller {
            let timer = self.timers.set(self.now + patience, Timer::Waiter(number, request));
            waiters.push(Waiter { request, form, timer });
            self.waiters += 1;
        }
    }

    /// Answers a client whose call has not ended here in time.
    pub(crate) fn end_wait(&mut self, number: CallNumber, request: RequestId) {
        if let Some(Call { id, caller: Caller::Future { waiters, .. }, .. }) =
            self.calls.get_mut(number)
        {
            let ended = waiters.extract_if(.., |waiter| waiter.request == request).collect();
            let future = id.clone();
            self.answer_waiters(ended, &future, None);
        }
    }

    /// Without a result, the clients have to ask again.
    pub(crate) fn answer_waiters(
        &mut self,
        waiters: Vec<Waiter>,
        future: &str,
        result: Option<&CallResult>,
    ) {
        for Waiter { request, form, timer } in waiters {
            self.timers.cancel(timer);
            self.waiters -= 1;
            match (form, result) {
                (Form::Entry, Some(result)) => {
                    let value = Some(result.encode_to_vec().into());
                    let entry = Entry { key: future.to_owned(), value, ..Entry::default() };
                    self.reply(request, Reply::Entry(Some(entry)));
                }
                // A get must not miss a value that another client has seen, and a commit may have landed without a reply.
                (Form::Entry, None) => self.read_object(request, future.to_owned()),
                (Form::Awaited, _) => {
                    let awaited = result.cloned().map_or(Awaited::Pending, Awaited::Ended);
                    self.reply(request, Reply::Awaited(awaited));
                }
            }
        }
    }
}

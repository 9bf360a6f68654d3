//! The clients of the schedulers, and the last client, which reads from a door what has taken effect.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use aft_api::v1::{Isolation, TransactRequest};
use aft_calls::{Arguments, CloudburstError, Continuation, DagCall, Function, FunctionCall};
use aft_scheduler::{Reply, Request};
use bytes::Bytes;
use prost::Message;

use super::record::{
    Answer, Asked, Audited, Calls, mark_of, record_of, response_address_of, text_of, value_of,
};
use super::works::{COUNTERS, FUNCTIONS, OBJECTS, Shape, Work};
use crate::door::audit::Audit;
use crate::door::line::Line;
use crate::door::requests::{get, with_steps};

const CLIENTS: usize = 3;
/// The most turns of each client. A turn has a few requests in a row.
const TURNS_MAX: usize = 7;
/// How often a client sends a request that a restart of its scheduler has thwarted.
const TRIES: usize = 3;
const POLLS_MAX: usize = 12;
/// The most quick calls beside a slow one.
const RIVALS_MAX: usize = 25;
const BURST: usize = 4;
const AUDITED_KEYS_MAX: usize = 40;
/// A commit of a dead process may land during the audit, which therefore reads until nothing changes.
const AUDITS_MAX: usize = 4;

#[derive(Clone)]
struct Client {
    line: Line,
    /// The key that the latest answered call has written, and the latest future that has a value. All clients share them.
    news: Rc<RefCell<News>>,
}

#[derive(Default)]
struct News {
    mark: Option<String>,
    future: Option<String>,
}

pub(in crate::door) fn set_out(line: &Line) {
    let client = Client { line: line.clone(), news: Rc::default() };
    line.spawn(async move {
        for function in FUNCTIONS {
            client.register(client.any_scheduler(), function).await;
        }
        // A scheduler uses session tokens only after its first 10 s.
        if client.line.chance(60) {
            client.line.pause(5_000..9_000).await;
        }
        (0..CLIENTS).for_each(|_| client.line.spawn(client.clone().take_turns()));
        if client.calls(|calls| calls.is_calm) || client.line.chance(25) {
            client.race().await;
        }
    });
}

impl Client {
    fn calls<T>(&self, change: impl FnOnce(&mut Calls) -> T) -> T {
        self.line.record(|record| change(&mut record.calls))
    }

    fn any_scheduler(&self) -> usize {
        let count = self.calls(|calls| calls.schedulers);
        self.line.rng().usize(..count)
    }

    fn any_object(&self) -> String {
        OBJECTS[self.line.rng().usize(..OBJECTS.len())].to_owned()
    }

    async fn take_turns(self) {
        let end = self.line.now() + Duration::from_secs(30);
        for _ in 0..TURNS_MAX {
            self.line.pause(0..1_200).await;
            // Without a pause, so that some node has not heard of the last commit.
            let requests = self.line.rng().usize(1..4);
            for _ in 0..requests {
                if self.line.now() >= end {
                    return;
                }
                self.send_any_request().await;
            }
        }
    }

    async fn send_any_request(&self) {
        let dice = self.line.rng().u32(..20);
        match dice {
            0..3 => {
                let key = self.any_object();
                let value = text_of(&[self.calls(|calls| calls.requests.len())]);
                self.ask(self.any_scheduler(), Request::Put { key, value }, None).await;
            }
            3..6 => {
                let known = match dice {
                    3 => self.news.borrow().mark.clone(),
                    4 => self.news.borrow().future.clone(),
                    _ => None,
                };
                let key = known.unwrap_or_else(|| self.any_object());
                self.ask(self.any_scheduler(), Request::Get(key), None).await;
            }
            _ if self.calls(|calls| calls.has_rivals) => self.call_contested_works().await,
            _ => self.call_any_work().await,
        }
    }

    /// Several calls at once, so that a rival finds some of them unfinished.
    async fn call_contested_works(&self) {
        for _ in 0..BURST {
            let number = self.calls(|calls| calls.works.len());
            let work = Work::draw_contested(&mut self.line.rng(), number);
            self.add_work(work);
            let caller = self.clone();
            self.line.spawn(async move { caller.call(number).await });
        }
        self.line.pause(3_000..9_000).await;
    }

    async fn call_any_work(&self) {
        let may_continue = self.line.chance(20) && self.has_registered(Shape::Single).await;
        let object = self.line.chance(30).then(|| self.any_object());
        let news = self.news.borrow().mark.iter().cloned().chain(object).collect();
        let number = self.calls(|calls| calls.works.len());
        let mut work = Work::draw(&mut self.line.rng(), number, news);
        let has_id = !work.client_id.is_empty();
        let is_continued = may_continue && work.shape != Shape::Function;
        work.next = is_continued.then_some(number + 1);
        self.add_work(work);
        if is_continued {
            let next = Work::draw_continuation(&mut self.line.rng(), number + 1);
            self.add_work(next);
        }
        while has_id && self.line.chance(55) {
            self.line.spawn(self.clone().duplicate(number));
        }
        self.call(number).await;
    }

    fn add_work(&self, work: Work) -> usize {
        self.calls(|calls| {
            calls.works.push(work);
            calls.works.len() - 1
        })
    }

    /// Calls under the id of a work, beside the first call or after it, and at times with other arguments.
    async fn duplicate(self, mut work: usize) {
        self.line.pause(if self.line.chance(70) { 0..200 } else { 200..6_000 }).await;
        if self.line.chance(15) {
            work = self.add_work(self.calls(|calls| calls.works[work].clone()));
        }
        self.call(work).await;
    }

    /// Calls one slow function on the hot counter, and quick ones for as long as that takes.
    async fn race(&self) {
        self.line.pause(0..3_000).await;
        let work = Work { is_outpaced: true, ..Work::increment(Duration::from_millis(400)) };
        let slow = self.add_work(work);
        let caller = self.clone();
        let running = Rc::new(());
        let held = running.clone();
        self.line.spawn(async move {
            caller.call(slow).await;
            drop(held);
        });
        for _ in 0..RIVALS_MAX {
            self.line.pause(50..250).await;
            if Rc::strong_count(&running) == 1 {
                return;
            }
            let quick = self.add_work(Work::increment(Duration::ZERO));
            let caller = self.clone();
            self.line.spawn(async move { caller.call(quick).await });
        }
    }

    async fn call(&self, work: usize) {
        let scheduler = self.any_scheduler();
        for _ in 0..TRIES {
            let request = self.ask(scheduler, self.request_for(work), Some(work)).await;
            if self.refusal_of(request) != Some(CloudburstError::NoSuchDag) {
                return self.wait_for_answer(request).await;
            }
            // The first call of each shape finds no DAG.
            self.register_dag(scheduler, self.calls(|calls| calls.works[work].shape)).await;
        }
    }

    /// The call that is sent next.
    fn request_for(&self, number: usize) -> Request {
        let Work { shape, client_id, next, .. } = self.calls(|calls| calls.works[number].clone());
        if shape == Shape::Function {
            let name = FUNCTIONS[0].to_owned();
            let arguments = Some(Arguments { values: vec![value_of(number)] });
            return Request::CallFunction(FunctionCall { name, arguments, ..Default::default() });
        }
        let address = response_address_of(self.calls(|calls| calls.requests.len()));
        // A direct response does not say which DAG has failed.
        let has_rivals = self.calls(|calls| calls.has_rivals);
        let is_direct = next.is_none() && !has_rivals && self.line.chance(50);
        Request::CallDag(DagCall {
            response_address: if is_direct { address } else { String::new() },
            client_id,
            continuation: next.map(continuation_with),
            ..call_of(shape, number)
        })
    }

    async fn cancel(self, scheduler: usize, future: String) {
        self.line.pause(if self.line.chance(60) { 0..30 } else { 30..9_000 }).await;
        let scheduler = if self.line.chance(30) { self.any_scheduler() } else { scheduler };
        self.ask(scheduler, Request::Cancel(future), None).await;
    }

    async fn wait_for_answer(&self, request: usize) {
        let call = self.calls(|calls| calls.requests[request].clone());
        let answer = || self.calls(|calls| calls.answers_to(request).pop());
        if let Some(future) = call.future() {
            if !self.calls(|calls| calls.is_calm) && self.line.chance(15) {
                self.line.spawn(self.clone().cancel(call.scheduler, future.to_owned()));
            }
            // A call must also end if nobody looks at its future.
            for _ in 0..if self.line.chance(85) { POLLS_MAX } else { 0 } {
                let is_elsewhere = self.line.chance(15);
                let scheduler = if is_elsewhere { self.any_scheduler() } else { call.scheduler };
                self.ask(scheduler, Request::Get(future.to_owned()), None).await;
                if answer().is_some() {
                    self.news.borrow_mut().future = Some(future.to_owned());
                    self.line.spawn(self.clone().read_again(scheduler, future.to_owned()));
                    break;
                }
            }
        }
        if let Some(Answer::Result(run)) = answer().map(|answer| answer.value)
            && let Some(writer) = self.calls(|calls| calls.writers_behind(run).last())
        {
            self.news.borrow_mut().mark = Some(mark_of(&writer));
        }
    }

    /// Reads a future that has just got its value. If the scheduler was killed after its answer, this is the next one's first request.
    async fn read_again(self, scheduler: usize, future: String) {
        for _ in 0..TRIES {
            let request = self.ask(scheduler, Request::Get(future.clone()), None).await;
            if self.calls(|calls| calls.requests[request].reply().is_some()) {
                return;
            }
        }
    }

    async fn register(&self, scheduler: usize, name: &'static str) {
        let function = Function { name: name.to_owned(), body: Bytes::from(name) };
        self.ask(scheduler, Request::Register(function), None).await;
    }

    async fn register_dag(&self, scheduler: usize, shape: Shape) {
        let request = self.ask(scheduler, Request::RegisterDag(shape.dag()), None).await;
        if self.refusal_of(request) == Some(CloudburstError::FunctionNotFound) {
            for function in &FUNCTIONS[..shape.functions()] {
                self.register(scheduler, function).await;
            }
        }
    }

    async fn has_registered(&self, shape: Shape) -> bool {
        let request = self.ask(self.any_scheduler(), Request::RegisterDag(shape.dag()), None).await;
        let has_reply = self.calls(|calls| calls.requests[request].reply().is_some());
        has_reply
            && self.refusal_of(request).is_none_or(|it| it == CloudburstError::DagAlreadyExists)
    }

    fn refusal_of(&self, request: usize) -> Option<CloudburstError> {
        self.calls(|calls| match &calls.requests[request].reply()?.value {
            Reply::Generic(reply) if !reply.success => Some(reply.error()),
            _ => None,
        })
    }

    /// Sends a request, and waits some seconds for its reply. Returns its number in the record, which also gets a later reply.
    async fn ask(&self, scheduler: usize, request: Request, work: Option<usize>) -> usize {
        let asked = Asked {
            scheduler,
            request,
            work,
            sent: self.line.now(),
            has_living_scheduler: false,
            replies: Vec::new(),
            responses: Vec::new(),
            ticket: None,
        };
        let number = self.calls(|calls| {
            calls.requests.push(asked);
            calls.requests.len() - 1
        });
        let patience = Duration::from_millis(self.line.rng().u64(3_000..8_000));
        self.line.ask_scheduler(patience, number).await;
        // A scheduler that is dead refuses the connection at once.
        if self.calls(|calls| calls.requests[number].replies.is_empty()) {
            self.line.pause(0..100).await;
        }
        number
    }
}

fn call_of(shape: Shape, work: usize) -> DagCall {
    let arguments = Arguments { values: vec![value_of(work)] };
    let functions = FUNCTIONS[..shape.functions()].iter();
    let arguments = functions.map(|name| ((*name).to_owned(), arguments.clone())).collect();
    DagCall { name: shape.name(), arguments, ..DagCall::default() }
}

fn continuation_with(work: usize) -> Bytes {
    let call = call_of(Shape::Single, work).encode_to_vec().into();
    Continuation { name: Shape::Single.name(), call }.encode_to_vec().into()
}

/// Reads all marks, futures, records, counters and objects.
pub(in crate::door) async fn finish(audit: Audit) {
    let began = audit.line.now();
    let hello = TransactRequest { wants_limits: true, ..TransactRequest::default() };
    let hello = audit.insist(hello).await;
    let limits = hello.response().and_then(|response| response.limits.as_ref());
    let has_levels = limits.is_some_and(|limits| limits.isolation() > Isolation::ReadAtomic);
    let keys = audit.line.record(|record| audited_keys(&record.calls));
    let mut earlier = None;
    for _ in 0..AUDITS_MAX {
        let Some(values) = read_all(&audit, &keys).await else { continue };
        if earlier.as_ref() == Some(&values) {
            let audited = Audited { began, values, has_levels };
            return audit.line.record(|record| record.calls.audit = Some(audited));
        }
        earlier = Some(values);
    }
}

fn audited_keys(calls: &Calls) -> Vec<String> {
    let writers = (0..calls.runs.len()).filter(|run| calls.runs[*run].has_written);
    let futures = calls.requests.iter().filter_map(Asked::future);
    let records = futures.clone().map(record_of);
    let others = futures.chain(COUNTERS).chain(OBJECTS).map(str::to_owned);
    writers.map(|run| mark_of(&run)).chain(records).chain(others).collect()
}

async fn read_all(audit: &Audit, keys: &[String]) -> Option<BTreeMap<String, Bytes>> {
    let mut values = BTreeMap::new();
    for keys in keys.chunks(AUDITED_KEYS_MAX) {
        let steps = with_steps([get(keys.to_vec())]);
        let request = TransactRequest { fresh: true, reserved: true, ..steps };
        let read = audit.insist(request).await;
        read.success()?;
        values.extend(
            read.entries().filter_map(|entry| Some((entry.key.clone(), entry.value.clone()?))),
        );
    }
    Some(values)
}

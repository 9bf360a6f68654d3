//! An agent whose executor, schedulers and door the tests play.

mod accesses;
mod runs;
mod sequences;
mod workers;

use std::time::Duration;

use aft_api::v1::{Entry, State, StepResult, TransactRequest, TransactResponse};
use aft_calls::done::Ending;
use aft_calls::executor_reply::Reply;
use aft_calls::executor_request::Request;
use aft_calls::{
    Access, Arguments, Digests, Done, ExecutorRequest, Hello, Needs, Next, PROTOCOL, Report, Run,
    Status, Task, ToSidecar, report, to_scheduler, to_sidecar,
};
use bytes::Bytes;

use crate::{Agent, Config, Output, Ticket};

const MAIN: u64 = 7;
const WORKER: u64 = 8;
const CHILD: u64 = 9;
const NAME: &str = "127.0.0.1:0";

/// The route of a request is its sender.
struct Rig {
    agent: Agent<u64>,
    now: Duration,
    last_order: u64,
    replies: Vec<(u64, Reply)>,
    requests: Vec<(Ticket, TransactRequest)>,
    messages: Vec<to_scheduler::Message>,
    status: Status,
}

impl Rig {
    fn without_executor() -> Self {
        let config = Config { node: "127.0.0.1".into(), idle_max: Duration::from_secs(600) };
        Self {
            agent: Agent::new(config, 1),
            now: Duration::ZERO,
            last_order: 0,
            replies: Vec::new(),
            requests: Vec::new(),
            messages: Vec::new(),
            status: Status::default(),
        }
    }

    /// The main process waits. It names the schedulers 1 and 2.
    fn new() -> Self {
        let mut rig = Self::without_executor();
        rig.next(MAIN, "");
        rig
    }

    fn collect(&mut self) {
        while let Some(output) = self.agent.next_output() {
            match output {
                Output::Reply { to, reply } => self.replies.push((to, reply.reply.unwrap())),
                Output::Transact { ticket, request } => self.requests.push((ticket, request)),
                Output::Send { message, .. } => match message.message.unwrap() {
                    to_scheduler::Message::Status(status) if status.scheduler == 1 => {
                        self.status = status
                    }
                    to_scheduler::Message::Status(_) => {}
                    other => self.messages.push(other),
                },
            }
        }
    }

    fn pass_ms(&mut self, time_ms: u64) {
        for _ in 0..time_ms / 50 {
            self.now += Duration::from_millis(50);
            self.agent.tick(self.now, true);
            self.collect();
        }
    }

    fn ask(&mut self, sender: u64, request: Request) {
        let request = ExecutorRequest { sender, executor: MAIN, request: Some(request) };
        self.agent.request(self.now, sender, request);
        self.collect();
    }

    fn next(&mut self, sender: u64, source: &str) {
        self.report(sender, source, 0, None);
    }

    fn report(&mut self, sender: u64, source: &str, last_task: u64, report: Option<Report>) {
        let hello = Hello {
            name: NAME.into(),
            schedulers: vec!["127.0.0.2".into(), "127.0.0.3".into()],
            protocol: PROTOCOL,
            source_id: bytes(source),
            has_gpu: false,
        };
        self.ask(sender, Request::Next(Next { hello: Some(hello), last_task, report }));
    }

    fn access(&mut self, sender: u64, access: Access) {
        self.ask(sender, Request::Access(access));
    }

    /// Sends a message under the number of the last run.
    fn say(&mut self, scheduler: u32, message: to_sidecar::Message) {
        let message = ToSidecar { scheduler, order: self.last_order, message: Some(message) };
        self.agent.message(self.now, message);
        self.collect();
    }

    fn need(&mut self, scheduler: u32, edition: u64, ids: Option<&[&str]>) {
        let needs = Needs { edition, code: ids.map(digests), reservations: Vec::new() };
        self.say(scheduler, to_sidecar::Message::Needs(needs));
    }

    fn order(&mut self, source: &str, run: Run) {
        let task = Task { function: "f".into(), source_id: bytes(source), ..Task::default() };
        self.last_order += 1;
        self.say(1, to_sidecar::Message::Run(Run { executor: MAIN, tasks: vec![task], ..run }));
    }

    /// Starts a function in the main process, and returns the number of its task.
    fn begin(&mut self, run: Run) -> u64 {
        self.order("", run);
        self.task_of(MAIN)
    }

    fn take_replies(&mut self) -> Vec<(u64, Reply)> {
        std::mem::take(&mut self.replies)
    }

    fn task_of(&mut self, sender: u64) -> u64 {
        match &self.take_replies()[..] {
            [(to, Reply::Task(task))] if *to == sender => task.number,
            other => panic!("not one task for {sender}: {other:?}"),
        }
    }

    /// Answers the oldest request to the door, and returns it.
    fn respond(&mut self, response: TransactResponse) -> TransactRequest {
        let (ticket, request) = self.requests.remove(0);
        self.agent.responded(self.now, ticket, response);
        self.collect();
        request
    }

    fn done(&mut self) -> Done {
        match self.messages.pop() {
            Some(to_scheduler::Message::Done(done)) => done,
            other => panic!("not the end of a run: {other:?}"),
        }
    }

    fn ending(&mut self) -> Ending {
        self.done().ending.unwrap()
    }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn digests(ids: &[&str]) -> Digests {
    Digests { ids: ids.iter().copied().map(bytes).collect() }
}

fn returned() -> Report {
    Report { ending: Some(report::Ending::Returned(Arguments::default())), ..Report::default() }
}

fn get(task: u64, number: u64) -> Access {
    Access { task, number, keys: vec!["k".into()], ..Access::default() }
}

/// The response to a get of one key in an attempt.
fn found(value: Option<&str>) -> TransactResponse {
    let entries = vec![Entry { value: value.map(bytes), ..Entry::default() }];
    TransactResponse {
        state: State::Running.into(),
        attempt: "attempt".into(),
        id: "id".into(),
        results: vec![StepResult { entries, ..StepResult::default() }],
        ..TransactResponse::default()
    }
}

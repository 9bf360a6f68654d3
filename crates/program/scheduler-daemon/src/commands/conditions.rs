//! Holds the commands that wait for a state of the scheduler: `wait`, `drain`, `finish`, `cancel` and `versions`.

use std::time::Duration;

use aft_calls::{CommandReply, CommandState};
use aft_scheduler::{Availability, ExecutorView, Fate, Story};
use foldhash::HashSet;

use super::{HELD_MAX, done, failed, pending, questions};
use crate::decoding::check_size;
use crate::insight::Observer;
use crate::insight::text::printable;

/// How often the conditions are checked. A check after each message would slow the calls down.
const CHECK_EACH: Duration = Duration::from_millis(20);
/// Further commands get their reply at once.
const COMMANDS_MAX: usize = 256;
/// The most bytes of the names for which one command waits.
pub(super) const NAMES_BYTES_MAX: usize = 256 << 10;
/// The most executors that a reply names.
const NAMED_MAX: usize = 100;

/// What a command waits for.
pub(crate) enum Condition {
    /// Each of these executors can take calls.
    Ready(Vec<String>),
    /// The executors with this IP address have no work.
    Drained(String),
    /// The catalog has been read, so the versions of this application are known.
    Catalog(String),
    /// There is no unfinished call.
    Finished,
    /// These calls, which the operator has cancelled, have ended.
    Ended(Vec<Story>),
}

impl Condition {
    /// The error is the reply.
    pub(crate) fn ready(executors: Vec<String>) -> Result<Self, Box<CommandReply>> {
        let bytes: usize = executors.iter().map(|name| size_of::<String>() + name.len()).sum();
        if bytes > NAMES_BYTES_MAX {
            return Err(failed("too many executors are named; wait for fewer at a time").into());
        }
        Ok(Self::Ready(executors))
    }

    /// The error is the reply.
    pub(crate) fn catalog(application: String) -> Result<Self, Box<CommandReply>> {
        let checked = check_size("the name", application.len(), NAMES_BYTES_MAX);
        checked.map(|()| Self::Catalog(application)).map_err(|why| failed(why).into())
    }

    /// The error is the reply.
    pub(crate) fn drained(observer: &Observer, ip: String) -> Result<Self, Box<CommandReply>> {
        if observer.scheduler.executors().iter().any(|executor| is_at(executor, &ip)) {
            return Ok(Self::Drained(ip));
        }
        let why = format!("the scheduler {} knows no executor at {ip:.100}", observer.ip);
        Err(failed(printable(&why)).into())
    }

    /// Returns the reply as of now, and whether waiting cannot change it.
    fn check(&mut self, observer: &Observer) -> (CommandReply, bool) {
        let reply = match self {
            Self::Ready(names) => ready(observer, names),
            Self::Drained(ip) => drained(observer, ip),
            Self::Catalog(application) => questions::versions(observer, application),
            Self::Finished => match observer.scheduler.unfinished_calls() {
                0 => done(),
                count => pending(format!("calls are still unfinished: about {count}")),
            },
            Self::Ended(stories) => {
                stories.iter_mut().for_each(|story| update(observer, story));
                let reply = questions::verdicts(&observer.describe(stories.iter()));
                return (reply, stories.iter().all(has_ended));
            }
        };
        let is_final = reply.state() != CommandState::Pending;
        (reply, is_final)
    }
}

fn ready(observer: &Observer, names: &[String]) -> CommandReply {
    let executors = observer.scheduler.executors();
    let serving = executors.iter().filter(|executor| takes_calls(executor));
    let serving: HashSet<&str> = serving.map(|executor| &*executor.name).collect();
    let missing = names.iter().map(String::as_str).filter(|name| !serving.contains(name));
    pending_for("these executors are not ready", missing.collect())
}

pub(crate) fn takes_calls(executor: &ExecutorView) -> bool {
    matches!(executor.state, Availability::Ready | Availability::Busy)
}

fn drained(observer: &Observer, ip: &str) -> CommandReply {
    let executors = observer.scheduler.executors();
    let has_work =
        |executor: &ExecutorView| executor.state == Availability::Draining || executor.runs > 0;
    let working = executors.iter().filter(|executor| is_at(executor, ip) && has_work(executor));
    pending_for(
        "these executors still have calls",
        working.map(|executor| &*executor.name).collect(),
    )
}

fn is_at(executor: &ExecutorView, ip: &str) -> bool {
    executor.name.rsplit_once(':').is_some_and(|(machine, _)| machine == ip)
}

fn pending_for(problem: &str, mut executors: Vec<&str>) -> CommandReply {
    if executors.is_empty() {
        return done();
    }
    executors.sort_unstable();
    let rest = if executors.len() > NAMED_MAX { ", ..." } else { "" };
    executors.truncate(NAMED_MAX);
    pending(printable(&format!("{problem}: {}{rest}", executors.join(", "))))
}

fn has_ended(story: &Story) -> bool {
    matches!(story.state, Fate::Ended { .. })
}

/// Replaces the story of an unfinished call if that call has ended since.
fn update(observer: &Observer, story: &mut Story) {
    if has_ended(story) {
        return;
    }
    // The DAGs of a continuation share their id.
    let mut with_id = observer.history.find(&story.id).into_iter();
    let is_same = |ended: &&Story| {
        ended.arrived_at == story.arrived_at && ended.is_continuation == story.is_continuation
    };
    if let Some(ended) = with_id.find(is_same) {
        story.clone_from(ended);
    }
}

struct Held<Sender> {
    sender: Sender,
    condition: Condition,
    until: Duration,
}

/// `Sender` is the route of a reply.
pub(crate) struct Conditions<Sender> {
    held: Vec<Held<Sender>>,
    check_at: Duration,
}

impl<Sender> Conditions<Sender> {
    pub(crate) fn new() -> Self {
        Self { held: Vec::new(), check_at: Duration::ZERO }
    }

    /// Keeps a command until [`Self::tick`], unless its reply is due at once.
    pub(crate) fn hold(
        &mut self,
        observer: &Observer,
        sender: Sender,
        condition: Condition,
    ) -> Option<(Sender, CommandReply)> {
        let patience = if self.held.len() < COMMANDS_MAX { HELD_MAX } else { Duration::ZERO };
        self.reply_or_keep(
            observer,
            Held { sender, condition, until: observer.clocks.now + patience },
        )
    }

    /// Returns the replies that are due.
    pub(crate) fn tick(&mut self, observer: &Observer) -> Vec<(Sender, CommandReply)> {
        self.check_at = observer.clocks.now + CHECK_EACH;
        let all = std::mem::take(&mut self.held);
        all.into_iter().filter_map(|held| self.reply_or_keep(observer, held)).collect()
    }

    pub(crate) fn next_tick(&self) -> Option<Duration> {
        (!self.held.is_empty()).then_some(self.check_at)
    }

    fn reply_or_keep(
        &mut self,
        observer: &Observer,
        mut held: Held<Sender>,
    ) -> Option<(Sender, CommandReply)> {
        let (reply, is_final) = held.condition.check(observer);
        if is_final || observer.clocks.now >= held.until {
            return Some((held.sender, reply));
        }
        self.held.push(held);
        None
    }
}

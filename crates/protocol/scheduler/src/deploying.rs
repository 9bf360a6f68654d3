//! Takes deployments and rollbacks, and loads each of their functions on an executor before anything is stored.

use std::collections::BTreeMap;
use std::time::Duration;

use aft_calls::done::Ending;
use aft_calls::{RELEASE_BYTES_MAX, Rollback, Run, Task, to_sidecar};
use aft_core::abbreviated;
use bytes::Bytes;
use prost::Message;

use crate::changes::{Change, Edit};
use crate::cluster::{ExecutorId, Wishes};
use crate::dag::Step;
use crate::directory::Parked;
use crate::fetching::Reader;
use crate::orders::{OrderId, Work};
use crate::release::{Release, id_of};
use crate::scheduler::{Reply, RequestId, Scheduler};

/// Each has its release in memory.
const TRIALS_MAX: usize = 32;
const DIGEST_BYTES: usize = 32;
pub(crate) const NO_GPU: &str = "no executor has a GPU (EXECUTOR_TYPE=GPU)";

/// A release whose functions are being loaded, one at a time, so that faulty code ends only one process.
struct Trial {
    release: Release,
    /// `None` for a rollback, whose release is in the store.
    encoded: Option<Bytes>,
    /// The DAGs and steps that have not been loaded. The next one is last.
    left: Vec<(usize, usize)>,
    order: Option<u64>,
    losses: u32,
    until: Duration,
}

impl Trial {
    fn step(&self) -> Option<&Step> {
        self.left.last().map(|(dag, step)| &self.release.dags[*dag].steps[*step])
    }

    fn function(&self) -> String {
        let name = self.step().map_or("", |step| &step.function);
        format!("{:?}", abbreviated(name))
    }
}

#[derive(Default)]
pub(crate) struct Trials(BTreeMap<RequestId, Trial>);

impl Trials {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}

impl Scheduler {
    pub(crate) fn deploy(&mut self, request: RequestId, message: &aft_calls::Release) {
        let kept = check(message).and_then(|()| self.directory.keep(id_of(message), message));
        match kept {
            Ok(release) => self.begin_trial(request, release, Some(message.encode_to_vec().into())),
            Err(why) => self.fail_deployment(request, why),
        }
    }

    pub(crate) fn roll_back(&mut self, request: RequestId, rollback: Rollback) {
        self.park(Parked::Rollback(request, rollback));
    }

    /// Continues a rollback after a read of the catalog, which may have failed.
    pub(crate) fn find_rollback(
        &mut self,
        request: RequestId,
        wanted: &Rollback,
        failure: Option<&str>,
    ) {
        let found = match failure {
            Some(why) => Err(why.to_owned()),
            None => self.directory.catalog.earlier(&wanted.application, wanted.version),
        };
        match found {
            Ok(entry) => self.fetch_release(entry.release.clone(), Reader::Rollback(request)),
            Err(why) => self.fail_deployment(request, why),
        }
    }

    pub(crate) fn roll_back_to(&mut self, request: RequestId, fetched: Result<Release, String>) {
        match fetched {
            Ok(release) => self.begin_trial(request, release, None),
            Err(why) => self.fail_deployment(request, why),
        }
    }

    fn begin_trial(&mut self, request: RequestId, release: Release, encoded: Option<Bytes>) {
        if self.trials.len() >= TRIALS_MAX {
            let why = format!("{TRIALS_MAX} other deployments are in progress; try again later");
            return self.fail_deployment(request, why);
        }
        // Constructors have effects, so the current release does not run them again.
        if self.directory.catalog.whole(&release.id, &release.dag_names()).is_some() {
            return self.queue_change(Change { request, edit: Edit::Deploy(release), encoded });
        }
        let steps = release.dags.iter().enumerate().flat_map(|(number, dag)| {
            (1..=dag.functions().count()).map(move |step| (number, step))
        });
        let left = steps.rev().collect();
        let until = self.now + self.config.deadline;
        self.trials
            .0
            .insert(request, Trial { release, encoded, left, order: None, losses: 0, until });
    }

    pub(crate) fn dispatch_loads(&mut self) {
        let idle = self.trials.0.iter().filter(|(_, trial)| trial.order.is_none());
        for request in idle.map(|(request, _)| *request).collect::<Vec<_>>() {
            self.dispatch_load(request);
        }
    }

    fn dispatch_load(&mut self, request: RequestId) {
        let Some(trial) = self.trials.0.get_mut(&request) else { return };
        let Some(step) = trial.step() else { return };
        if step.needs_gpu && self.cluster.lacks_gpu() {
            let why = format!("the function {} cannot run, because {NO_GPU}", trial.function());
            return self.fail_trial(request, why);
        }
        let wishes = Wishes { needs_gpu: step.needs_gpu, ..Wishes::default() };
        let Some(executor) = self.cluster.choose_executor(&wishes) else { return };
        let mut task = Task { only_loads: true, ..step.task() };
        self.cluster.attach_code(executor, &step.code, &mut task);
        let run = Run { executor: executor.executor, tasks: vec![task], ..Run::default() };
        let id: OrderId = self.orders.new_id(executor.sidecar);
        trial.order = Some(id.number);
        let losses = trial.losses;
        self.order(id, Work::Load(request, executor), losses, to_sidecar::Message::Run(run));
    }

    /// Takes the end of a load. `None` if it is lost.
    pub(crate) fn end_load(
        &mut self,
        request: RequestId,
        executor: ExecutorId,
        ending: Option<Ending>,
    ) {
        let Some(trial) = self.trials.0.get_mut(&request) else { return };
        let Some(code) = trial.step().map(|step| step.code.clone()) else { return };
        trial.order = None;
        let why = match ending {
            Some(Ending::Finished(_)) => {
                self.cluster.note_loaded(executor, &code);
                return self.continue_trial(request);
            }
            Some(Ending::Raised(raised)) => {
                format!("{}: {}\n{}", raised.class_name, raised.text, raised.traceback)
            }
            Some(Ending::Crashed(_)) => "its executor has died".to_owned(),
            Some(Ending::LacksCode(_)) => return self.cluster.note_lacking(executor, &code),
            Some(_) => return self.cluster.pass_over(executor),
            None => return trial.losses += 1,
        };
        let why = format!("the function {} cannot be loaded: {}", trial.function(), why.trim_end());
        self.fail_trial(request, why);
    }

    fn continue_trial(&mut self, request: RequestId) {
        let Some(trial) = self.trials.0.get_mut(&request) else { return };
        trial.left.pop();
        if trial.left.is_empty()
            && let Some(Trial { release, encoded, .. }) = self.trials.0.remove(&request)
        {
            self.queue_change(Change { request, edit: Edit::Deploy(release), encoded });
        }
    }

    pub(crate) fn check_trials(&mut self) {
        let overdue = self.trials.0.iter().filter(|(_, trial)| self.now >= trial.until);
        let overdue: Vec<_> =
            overdue.map(|(request, trial)| (*request, trial.function())).collect();
        for (request, function) in overdue {
            let deadline = self.config.deadline;
            let why = format!(
                "no executor has loaded the function {function} within the scheduler's --deadline of {deadline:?}"
            );
            self.fail_trial(request, why);
        }
    }

    fn fail_trial(&mut self, request: RequestId, why: String) {
        if let Some(order) = self.trials.0.remove(&request).and_then(|trial| trial.order) {
            self.withdraw(order);
        }
        self.fail_deployment(request, why);
    }

    pub(crate) fn fail_deployment(&mut self, request: RequestId, why: String) {
        tracing::warn!(event = "scheduler.deployment_failed", "a deployment has failed: {why:?}");
        self.reply(request, Reply::Deployed(Err(why)));
    }
}

fn check(message: &aft_calls::Release) -> Result<(), String> {
    let bytes = message.encoded_len();
    if bytes > RELEASE_BYTES_MAX {
        return Err(format!("the release has {bytes} bytes, and may have {RELEASE_BYTES_MAX}"));
    }
    let is_registration = message.dags.iter().any(|dag| !dag.registrations.is_empty());
    if message.digest.len() != DIGEST_BYTES || is_registration {
        return Err(format!(
            "a release needs a digest of {DIGEST_BYTES} bytes, and no registrations"
        ));
    }
    Ok(())
}

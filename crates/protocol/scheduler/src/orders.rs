//! The work that sidecars have from this scheduler. One rule finds all losses: an order that no status names for a while is lost.

use std::collections::BTreeMap;
use std::time::Duration;

use aft_api::ErrorCode;
use aft_api::v1::{Failure, Mark, TransactResponse};
use aft_calls::{Done, Mail, PROTOCOL, Status, ToSidecar, to_sidecar};

use crate::batches::Members;
use crate::call::CallNumber;
use crate::cluster::ExecutorId;
use crate::errands::Errand;
use crate::scheduler::{Link, Output, RequestId, Scheduler};

/// A sidecar sends four statuses in this time.
const PATIENCE: Duration = Duration::from_secs(2);
/// The patience doubles with each loss up to this many times, so that a slow transfer gets through.
const DOUBLINGS_MAX: u32 = 5;

/// One function on one executor. In a run with several functions, it is the first one.
#[derive(Clone, Copy)]
pub(crate) struct Placement {
    pub(crate) call: CallNumber,
    pub(crate) step: usize,
    pub(crate) executor: ExecutorId,
}

pub(crate) enum Work {
    Run(Placement),
    Batch(Members),
    /// A function of this deployment.
    Load(RequestId, ExecutorId),
    Commit(CallNumber),
    Errand(Box<Errand>),
}

impl Work {
    /// `None` unless the order is a run.
    fn executor(&self) -> Option<ExecutorId> {
        match self {
            Self::Run(Placement { executor, .. })
            | Self::Batch(Members { executor, .. })
            | Self::Load(_, executor) => Some(*executor),
            Self::Commit(_) | Self::Errand(_) => None,
        }
    }
}

/// Names an order towards its sidecar.
#[derive(Clone, Copy)]
pub(crate) struct OrderId {
    pub(crate) sidecar: u64,
    pub(crate) number: u64,
}

struct Order {
    sidecar: u64,
    work: Work,
    patience: Duration,
    sent_at: Duration,
    /// When the order was sent, or last named in a status.
    heard_at: Duration,
    /// Of a run, as in the latest status.
    passed_us: Vec<u64>,
}

pub(crate) struct Orders {
    open: BTreeMap<u64, Order>,
    last_number: u64,
}

impl Orders {
    /// A sidecar may still work for an earlier process at this address, so the numbers begin at a random one.
    pub(crate) fn new(last_number: u64) -> Self {
        Self { open: BTreeMap::new(), last_number }
    }

    pub(crate) fn new_id(&mut self, sidecar: u64) -> OrderId {
        self.last_number += 1;
        OrderId { sidecar, number: self.last_number }
    }

    /// The executor of an open run, when it was sent, and the times of the functions that it has passed.
    pub(crate) fn run_of(&self, number: u64) -> Option<(ExecutorId, Duration, &[u64])> {
        let order = self.open.get(&number)?;
        Some((order.work.executor()?, order.sent_at, &order.passed_us))
    }

    fn note_status(&mut self, now: Duration, sidecar: u64, status: &mut Status) {
        let is_own = |order: &&mut Order| order.sidecar == sidecar;
        for number in &status.orders {
            if let Some(order) = self.open.get_mut(number).filter(is_own) {
                order.heard_at = now;
            }
        }
        for position in status.positions.drain(..) {
            if let Some(order) = self.open.get_mut(&position.order).filter(is_own) {
                order.passed_us = position.passed_us;
            }
        }
    }

    /// The open orders of a sidecar, oldest first.
    pub(crate) fn at(&self, sidecar: u64) -> impl Iterator<Item = (u64, &Work)> {
        let own = self.open.iter().filter(move |(_, order)| order.sidecar == sidecar);
        own.map(|(number, order)| (*number, &order.work))
    }

    /// Routine errands never end, so they do not count.
    pub(crate) fn is_idle(&self) -> bool {
        let is_routine =
            |order: &Order| matches!(&order.work, Work::Errand(errand) if errand.is_routine());
        self.open.values().all(is_routine)
    }
}

impl Scheduler {
    /// Sends an order, and follows it. `losses` says how often the same work was lost before.
    pub(crate) fn order(
        &mut self,
        id: OrderId,
        work: Work,
        losses: u32,
        message: to_sidecar::Message,
    ) {
        if let Some(executor) = work.executor() {
            self.cluster.begin_run(executor);
        }
        let patience = PATIENCE * (1 << losses.min(DOUBLINGS_MAX));
        let (sent_at, heard_at, passed_us) = (self.now, self.now, Vec::new());
        let order = Order { sidecar: id.sidecar, work, patience, sent_at, heard_at, passed_us };
        self.orders.open.insert(id.number, order);
        self.send(id, message);
    }

    /// Ignores an order from now on, and lets its sidecar drop it.
    pub(crate) fn withdraw(&mut self, number: u64) {
        if let Some(order) = self.close(number) {
            self.release(OrderId { sidecar: order.sidecar, number });
        }
    }

    pub(crate) fn release(&mut self, id: OrderId) {
        self.send(id, to_sidecar::Message::Release(Mark {}));
    }

    pub(crate) fn send(&mut self, id: OrderId, message: to_sidecar::Message) {
        if let Some((on, scheduler)) = self.cluster.route_to(id.sidecar) {
            let message = ToSidecar { scheduler, order: id.number, message: Some(message) };
            self.outputs.push_back(Output::Send { on, message });
        }
    }

    fn close(&mut self, number: u64) -> Option<Order> {
        let order = self.orders.open.remove(&number)?;
        if let Some(executor) = order.work.executor() {
            self.cluster.end_run(executor);
        }
        Some(order)
    }

    /// The work of an open order of this sidecar.
    fn work_of(&self, id: OrderId) -> Option<&Work> {
        let order = self.orders.open.get(&id.number);
        order.filter(|order| order.sidecar == id.sidecar).map(|order| &order.work)
    }

    pub(crate) fn take_status(&mut self, sidecar: u64, link: Link, mut status: Status) {
        if status.protocol != PROTOCOL {
            return tracing::warn!(
                event = "scheduler.sidecar_refused",
                node = status.node,
                "a sidecar speaks version {} of the protocol, and this scheduler {PROTOCOL}; install the same release of both",
                status.protocol
            );
        }
        if status.has_other_schedulers {
            self.has_peers = true;
            self.session.share();
        }
        self.orders.note_status(self.now, sidecar, &mut status);
        if self.cluster.route_to(sidecar).is_none() {
            self.announcements.send_soon();
        }
        self.cluster.update(self.now, sidecar, link, status);
    }

    pub(crate) fn take_done(&mut self, sidecar: u64, number: u64, done: Done) {
        let id = OrderId { sidecar, number };
        match self.work_of(id) {
            Some(Work::Commit(_) | Work::Errand(_)) => {}
            Some(_) => match self.close(number).map(|order| order.work) {
                Some(Work::Run(placement)) => self.end_run(id, placement, done),
                Some(Work::Batch(members)) => self.end_batch(number, members, done),
                Some(Work::Load(request, executor)) => {
                    self.end_load(request, executor, done.ending)
                }
                Some(Work::Commit(_) | Work::Errand(_)) | None => {}
            },
            // The release may have overtaken its run.
            None => self.release(id),
        }
    }

    /// As in Cloudburst, a message for an executor that does not exist is dropped.
    pub(crate) fn forward_mail(&mut self, mail: Mail) {
        if let Some(sidecar) = self.cluster.sidecar_of(&mail.to) {
            self.send(OrderId { sidecar, number: 0 }, to_sidecar::Message::Mail(mail));
        }
    }

    pub(crate) fn take_response(&mut self, sidecar: u64, number: u64, response: TransactResponse) {
        let id = OrderId { sidecar, number };
        if !matches!(self.work_of(id), Some(Work::Commit(_) | Work::Errand(_))) {
            return;
        }
        // Before anybody gets an answer, so that each later call sees the commit.
        self.session.add(self.now, &response.token);
        match self.close(number).map(|order| order.work) {
            Some(Work::Commit(call)) => self.end_commit(call, sidecar, response),
            Some(Work::Errand(errand)) => self.continue_errand(*errand, sidecar, response),
            Some(Work::Run(_) | Work::Batch(_) | Work::Load(..)) | None => {}
        }
    }

    pub(crate) fn check_orders(&mut self) {
        let lost = self
            .orders
            .open
            .iter()
            .filter(|(_, order)| self.now >= order.heard_at + order.patience);
        for number in lost.map(|(number, _)| *number).collect::<Vec<_>>() {
            // The loss of one run may have ended its call, and so withdrawn another one.
            let Some(Order { sidecar, work, .. }) = self.close(number) else { continue };
            self.release(OrderId { sidecar, number });
            match work {
                Work::Run(placement) => self.lose_run(placement),
                Work::Batch(members) => self.end_batch(number, members, Done::default()),
                Work::Load(request, executor) => self.end_load(request, executor, None),
                Work::Commit(call) => self.end_commit(call, sidecar, silence().into()),
                Work::Errand(errand) => self.continue_errand(*errand, sidecar, silence().into()),
            }
        }
    }
}

/// Stands for the response to a lost order, which may have been carried out.
pub(crate) fn silence() -> Failure {
    Failure::new(ErrorCode::OutcomeUnknown, "silence", "a sidecar did not answer")
}

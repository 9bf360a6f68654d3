//! The schedulers that the sidecar dials, what they have said, and the status that each of them gets.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use aft_calls::{
    Commit, ExecutorStatus, Needs, PROTOCOL, Position, Reservation, SCHEDULER_PORT, Status,
    to_scheduler,
};
use aft_core::abbreviated;
use bytes::Bytes;

use crate::agent::{Agent, Asker};

const STATUS_EACH: Duration = Duration::from_millis(500);
/// A scheduler reaches the store through this sidecar for so long after the last executor that names it, which may only restart.
const KEPT_FOR: Duration = Duration::from_secs(60);
const SCHEDULERS_MAX: usize = 64;
/// A scheduler sends its needs once a second. After this silence, they no longer count.
const HEARD_FOR: Duration = Duration::from_secs(10);
const RESERVED_FOR: Duration = Duration::from_secs(2);

/// The digests of the code and the sources that one scheduler needs.
pub(crate) struct CodeList {
    pub(crate) edition: u64,
    pub(crate) ids: Vec<Bytes>,
}

pub(crate) struct Known {
    address: SocketAddr,
    /// When an executor last named the scheduler.
    named_at: Duration,
    /// The sidecar's own options name it.
    is_permanent: bool,
    heard_until: Duration,
    /// `None` until the scheduler has sent the code of its present edition.
    pub(crate) code: Option<CodeList>,
    /// Each with its keys in order.
    reservations: Vec<Reservation>,
    reserved_until: Duration,
}

impl Known {
    fn new(address: SocketAddr, now: Duration) -> Self {
        Self {
            address,
            named_at: now,
            is_permanent: false,
            heard_until: Duration::ZERO,
            code: None,
            reservations: Vec::new(),
            reserved_until: Duration::ZERO,
        }
    }

    fn note_needs(&mut self, now: Duration, needs: Needs) {
        match needs.code {
            Some(code) => self.code = Some(CodeList { edition: needs.edition, ids: code.ids }),
            // A restarted scheduler may need other code, and has not read the catalog yet.
            None => _ = self.code.take_if(|code| code.edition != needs.edition),
        }
        self.reservations = needs.reservations;
        self.reservations.iter_mut().for_each(|reservation| reservation.keys.sort_unstable());
        self.reserved_until = now + RESERVED_FOR;
    }
}

/// The schedulers, by the numbers that their messages repeat.
#[derive(Default)]
pub(crate) struct Schedulers {
    known: BTreeMap<u32, Known>,
    last_number: u32,
    status_at: Duration,
}

impl Schedulers {
    /// The numbers of the schedulers in an executor's configuration. The error is for that executor.
    pub(crate) fn add(&mut self, now: Duration, names: &[String]) -> Result<Vec<u32>, String> {
        let too_many = || format!("a sidecar serves at most {SCHEDULERS_MAX} schedulers");
        if names.len() > SCHEDULERS_MAX {
            return Err(too_many());
        }
        let addresses = names.iter().map(|name| parse_address(name));
        let addresses = addresses.collect::<Result<Vec<_>, _>>()?;
        let new = addresses.iter().filter(|address| self.number_of(**address).is_none());
        if self.known.len() + new.count() > SCHEDULERS_MAX {
            return Err(too_many());
        }
        let mut numbers: Vec<_> =
            addresses.into_iter().map(|address| self.insert(now, address)).collect();
        numbers.sort_unstable();
        numbers.dedup();
        Ok(numbers)
    }

    pub(crate) fn add_for_good(&mut self, now: Duration, names: &[String]) -> Result<(), String> {
        let numbers = self.add(now, names)?;
        for (number, known) in &mut self.known {
            known.is_permanent |= numbers.contains(number);
        }
        Ok(())
    }

    /// Notes a message. Returns `false` if no scheduler has this number.
    pub(crate) fn hear(&mut self, number: u32, now: Duration) -> bool {
        let Some(known) = self.known.get_mut(&number) else { return false };
        known.heard_until = now + HEARD_FOR;
        true
    }

    /// Those of these schedulers that have lately sent a message.
    pub(crate) fn heard(
        &self,
        numbers: &[u32],
        now: Duration,
    ) -> impl Iterator<Item = (u32, &Known)> + Clone {
        let named = numbers.iter().filter_map(|number| Some((*number, self.known.get(number)?)));
        named.filter(move |(_, known)| now < known.heard_until)
    }

    /// Whether an older call of another scheduler has reserved a key that this commit writes.
    pub(crate) fn is_reserved(&self, now: Duration, scheduler: u32, commit: &Commit) -> bool {
        let others = self.known.iter().filter(|(number, _)| **number != scheduler);
        let valid = others.filter(|(_, known)| now < known.reserved_until);
        let reservations = valid.flat_map(|(_, known)| &known.reservations);
        // Two calls of one age would refuse each other for ever, so neither yields.
        let mut older = reservations.filter(|reserved| reserved.arrived_ms < commit.arrived_ms);
        older.any(|reserved| {
            commit.written.iter().any(|key| reserved.keys.binary_search(key).is_ok())
        })
    }

    fn insert(&mut self, now: Duration, address: SocketAddr) -> u32 {
        let number = self.number_of(address).unwrap_or_else(|| {
            self.last_number += 1;
            self.last_number
        });
        self.known.entry(number).or_insert_with(|| Known::new(address, now)).named_at = now;
        number
    }

    fn number_of(&self, address: SocketAddr) -> Option<u32> {
        self.known.iter().find(|(_, known)| known.address == address).map(|(number, _)| *number)
    }

    pub(crate) fn address_of(&self, number: u32) -> Option<SocketAddr> {
        self.known.get(&number).map(|known| known.address)
    }

    pub(crate) fn next_status_at(&self) -> Option<Duration> {
        (!self.known.is_empty()).then_some(self.status_at)
    }
}

fn parse_address(name: &str) -> Result<SocketAddr, String> {
    let with_usual_port = |ip: IpAddr| SocketAddr::new(ip, SCHEDULER_PORT);
    let address = name.parse().map(with_usual_port).or_else(|_| name.parse());
    address.map_err(|_| format!("the scheduler {:?} is neither IP nor IP:PORT", abbreviated(name)))
}

impl<R> Agent<R> {
    pub(crate) fn take_needs(&mut self, scheduler: u32, needs: Needs) {
        let Some(known) = self.schedulers.known.get_mut(&scheduler) else { return };
        let edition = known.code.as_ref().map(|code| code.edition);
        known.note_needs(self.now, needs);
        if known.code.as_ref().map(|code| code.edition) != edition {
            self.check_needs();
        }
    }

    pub(crate) fn check_schedulers(&mut self) {
        let now = self.now;
        if now < self.schedulers.status_at {
            return;
        }
        self.schedulers.status_at = now + STATUS_EACH;
        self.schedulers.known.retain(|number, known| {
            if self.executors.values().any(|executor| executor.serves(*number)) {
                known.named_at = now;
            }
            known.is_permanent || now < known.named_at + KEPT_FOR
        });
        self.check_needs();
        self.senders.forget_old_replies(now);
        self.send_statuses();
    }

    pub(crate) fn send_statuses(&mut self) {
        for scheduler in self.schedulers.known.keys().copied().collect::<Vec<_>>() {
            let status = to_scheduler::Message::Status(self.status_for(scheduler));
            self.tell(scheduler, status);
        }
    }

    fn status_for(&self, scheduler: u32) -> Status {
        let serving = self.executors.iter().filter(|(_, executor)| executor.serves(scheduler));
        let executors = serving.map(|(id, executor)| ExecutorStatus {
            executor: *id,
            name: executor.name.clone(),
            is_busy: executor.is_busy,
            has_gpu: executor.has_gpu,
            departs: executor.departs,
        });
        let asked = self.askers.values().filter_map(|asker| match asker {
            Asker::Scheduler(order) => Some(order),
            Asker::Run(_) | Asker::Outside(_) => None,
        });
        let orders = self.runs.keys().chain(asked).filter(|order| order.scheduler == scheduler);
        let own_runs = self.runs.iter().filter(|(order, _)| order.scheduler == scheduler);
        let positions = own_runs
            .map(|(order, run)| Position {
                order: order.number,
                passed_us: run.sequence.passed_us(),
            })
            .filter(|position| !position.passed_us.is_empty());
        let mut named = self.executors.values().flat_map(|executor| &executor.schedulers);
        let code = self.schedulers.known.get(&scheduler).and_then(|known| known.code.as_ref());
        Status {
            node: self.config.node.clone(),
            scheduler,
            executors: executors.collect(),
            orders: orders.map(|order| order.number).collect(),
            positions: positions.collect(),
            is_ready: self.is_ready,
            has_other_schedulers: named.any(|number| *number != scheduler),
            protocol: PROTOCOL,
            edition: code.map_or(0, |code| code.edition),
        }
    }
}

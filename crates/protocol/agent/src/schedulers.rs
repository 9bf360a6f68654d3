//! The schedulers that the executors name, and the status that each of them gets.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use aft_calls::{ExecutorStatus, PROTOCOL, SCHEDULER_PORT, Status, to_scheduler};
use aft_core::abbreviated;

use crate::agent::{Agent, Asker, OrderId};

const STATUS_EACH: Duration = Duration::from_millis(500);
/// A scheduler reaches the store through this sidecar for so long after the last executor that names it, which may only restart.
const KEPT_FOR: Duration = Duration::from_secs(60);
const SCHEDULERS_MAX: usize = 64;

struct Known {
    address: SocketAddr,
    /// When an executor last named the scheduler.
    named_at: Duration,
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

    fn insert(&mut self, now: Duration, address: SocketAddr) -> u32 {
        let number = self.number_of(address).unwrap_or_else(|| {
            self.last_number += 1;
            self.last_number
        });
        self.known.insert(number, Known { address, named_at: now });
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
            now < known.named_at + KEPT_FOR
        });
        self.send_statuses();
    }

    pub(crate) fn send_statuses(&mut self) {
        for scheduler in self.schedulers.known.keys().copied().collect::<Vec<_>>() {
            let status = to_scheduler::Message::Status(self.status_for(scheduler));
            self.send(OrderId { scheduler, number: 0 }, status);
        }
    }

    fn status_for(&self, scheduler: u32) -> Status {
        let serving = self.executors.iter().filter(|(_, executor)| executor.serves(scheduler));
        let executors = serving.map(|(id, executor)| ExecutorStatus {
            executor: *id,
            name: executor.name.clone(),
            is_busy: executor.is_busy,
        });
        let asked = self.askers.values().filter_map(|asker| match asker {
            Asker::Scheduler(order) => Some(order),
            Asker::Run(_) => None,
        });
        let orders = self.runs.keys().chain(asked).filter(|order| order.scheduler == scheduler);
        let mut named = self.executors.values().flat_map(|executor| &executor.schedulers);
        Status {
            node: self.config.node.clone(),
            scheduler,
            executors: executors.collect(),
            orders: orders.map(|order| order.number).collect(),
            is_ready: self.is_ready,
            has_other_schedulers: named.any(|number| *number != scheduler),
            protocol: PROTOCOL,
        }
    }
}

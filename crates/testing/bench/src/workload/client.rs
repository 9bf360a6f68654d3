//! One client: runs transactions, injects failures, and retries.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::anomalies::{Anomalies, History, Observer};
use super::plan::{Plan, Planner, Step};
use super::session::Session;
use super::value::{Mark, TransactionNumber};
use crate::BenchError;
use crate::figures::Times;

/// A transaction that is refused more often than this ends the benchmark.
const ATTEMPTS_MAX: u64 = 1_000;
/// The length of one sample of the throughput.
const SAMPLE: Duration = Duration::from_secs(1);

/// What all clients of a run share.
pub(super) struct Shared {
    pub(super) history: History,
    /// Numbers of transactions are greater than this one.
    pub(super) first_number: TransactionNumber,
    /// Number of transactions that have begun.
    pub(super) begun: AtomicU64,
    /// Number of transactions that have committed.
    pub(super) done: AtomicU64,
    /// Differs from the names of other runs on the same store.
    pub(super) name: String,
    pub(super) schedule: Schedule,
    pub(super) value_bytes: usize,
    /// Probability that a function dies before it ends.
    pub(super) failures: f64,
}

/// When transactions begin, and when the measurement ends.
pub(super) struct Schedule {
    pub(super) began: Instant,
    /// Transactions that end earlier are not counted.
    pub(super) warm: Instant,
    pub(super) end: Instant,
    /// The number of transactions after which the measurement ends.
    pub(super) transactions_max: u64,
    /// Time between two arrivals in an open loop. `None` in a closed loop: each client begins when it has ended.
    pub(super) period: Option<Duration>,
}

/// What one client, or all clients together, did after the warm-up.
pub(super) struct Tally {
    pub(super) latencies: Times,
    pub(super) transactions: u64,
    /// Transactions that ended in each second after the warm-up.
    pub(super) by_second: Vec<u64>,
    /// Functions that the benchmark ended.
    pub(super) failures: u64,
    /// Attempts that the sidecar refused. Each was repeated.
    pub(super) refused: u64,
    pub(super) anomalies: Anomalies,
}

impl Tally {
    pub(super) fn new() -> Result<Self, BenchError> {
        Ok(Self {
            latencies: Times::new()?,
            transactions: 0,
            by_second: Vec::new(),
            failures: 0,
            refused: 0,
            anomalies: Anomalies::default(),
        })
    }

    pub(super) fn add(&mut self, other: &Self) -> Result<(), BenchError> {
        self.latencies.add(&other.latencies)?;
        self.transactions += other.transactions;
        self.failures += other.failures;
        self.refused += other.refused;
        self.anomalies.add(other.anomalies);
        self.by_second.resize(self.by_second.len().max(other.by_second.len()), 0);
        self.by_second.iter_mut().zip(&other.by_second).for_each(|(sum, count)| *sum += count);
        Ok(())
    }
}

/// How one attempt ended.
enum AttemptEnd {
    Committed,
    /// The benchmark has ended a function.
    Died,
    Refused(String),
}

/// One client with its connection.
pub(super) struct Client {
    pub(super) session: Box<dyn Session>,
    pub(super) planner: Planner,
    pub(super) random: fastrand::Rng,
    pub(super) shared: Arc<Shared>,
}

impl Client {
    /// Runs transactions until the schedule ends, or until `is_stopped`.
    pub(super) fn run(mut self, is_stopped: impl Fn() -> bool) -> Result<Tally, BenchError> {
        let mut tally = Tally::new()?;
        while !is_stopped() {
            let place = self.shared.begun.fetch_add(1, Ordering::Relaxed);
            let Some(intended) = self.shared.schedule.wait_for(place) else { break };
            let (seen, tries) = self.transaction(self.shared.first_number + place + 1)?;
            self.shared.done.fetch_add(1, Ordering::Relaxed);
            let now = Instant::now();
            let Some(since_warm) = now.checked_duration_since(self.shared.schedule.warm) else {
                continue;
            };
            tally.latencies.record(now - intended)?;
            tally.transactions += 1;
            tally.failures += tries.failures;
            tally.refused += tries.refused;
            tally.anomalies.add(seen);
            let second = (since_warm.as_secs_f64() / SAMPLE.as_secs_f64()) as usize;
            tally.by_second.resize(tally.by_second.len().max(second + 1), 0);
            tally.by_second.iter_mut().skip(second).take(1).for_each(|count| *count += 1);
        }
        Ok(tally)
    }

    /// Runs one transaction until it has committed.
    fn transaction(&mut self, number: TransactionNumber) -> Result<(Anomalies, Tries), BenchError> {
        let plan = self.planner.plan();
        let written = plan.written();
        let value =
            Mark { writer: number, written: written.clone() }.encode(self.shared.value_bytes);
        let mut tries = Tries::default();
        loop {
            self.shared.history.plan(number, &written);
            let mut observer = Observer::new(number);
            // A refused id may never commit. The functions that run after a failure go on with the same id.
            let id = format!("{}-{number}-{}", self.shared.name, tries.refused);
            match self.attempt(&id, number, &plan, &value, &mut observer) {
                Ok(AttemptEnd::Committed) => {
                    return Ok((observer.judge(&self.shared.history), tries));
                }
                Ok(AttemptEnd::Died) => tries.failures += 1,
                Ok(AttemptEnd::Refused(_)) if tries.refused < ATTEMPTS_MAX => tries.refused += 1,
                Ok(AttemptEnd::Refused(why)) => {
                    let why =
                        format!("a transaction was refused {ATTEMPTS_MAX} times, at last: {why}");
                    return Err(BenchError::Failed(why));
                }
                Err(why) => return Err(why),
            }
        }
    }

    fn attempt(
        &mut self,
        id: &str,
        number: TransactionNumber,
        plan: &Plan,
        value: &Bytes,
        observer: &mut Observer,
    ) -> Result<AttemptEnd, BenchError> {
        match self.steps(id, number, plan, value, observer) {
            Err(BenchError::Refused(why)) => Ok(AttemptEnd::Refused(why)),
            ended => ended,
        }
    }

    fn steps(
        &mut self,
        id: &str,
        number: TransactionNumber,
        plan: &Plan,
        value: &Bytes,
        observer: &mut Observer,
    ) -> Result<AttemptEnd, BenchError> {
        let history = &self.shared.history;
        let is_plain = self.session.shows_writes_at_once();
        self.session.begin(id)?;
        for function in &plan.functions {
            let dies = self.random.f64() < self.shared.failures;
            let last_step =
                if dies { self.random.usize(..=function.len()) } else { function.len() };
            for step in function.iter().take(last_step) {
                match step {
                    Step::Read(key) => {
                        observer.read(*key, Mark::decode(&self.session.read(*key)?)?)
                    }
                    Step::Write(key) => {
                        if is_plain {
                            history.begin(number, *key);
                        }
                        self.session.write(*key, value)?;
                        if is_plain {
                            history.end(number, *key);
                        }
                        observer.write(*key);
                    }
                }
            }
            if dies {
                return Ok(AttemptEnd::Died);
            }
        }
        if is_plain {
            return Ok(AttemptEnd::Committed);
        }
        let written = plan.written();
        written.iter().for_each(|key| history.begin(number, *key));
        self.session.commit()?;
        written.iter().for_each(|key| history.end(number, *key));
        Ok(AttemptEnd::Committed)
    }
}

/// How often a transaction had to begin again.
#[derive(Default)]
struct Tries {
    failures: u64,
    refused: u64,
}

impl Schedule {
    /// Number of transactions that have arrived in an open loop until the end. 0 in a closed loop.
    pub(super) fn arrived(&self) -> u64 {
        let arrived =
            |period: Duration| (self.end - self.began).as_secs_f64() / period.as_secs_f64();
        self.period.map_or(0, |period| arrived(period) as u64).min(self.transactions_max)
    }

    /// Waits until the transaction with this place in the order may begin. Returns the time from which its latency counts: in an open loop, the time at
    /// which it arrived, even if all clients were busy then. `None` if the measurement has ended.
    fn wait_for(&self, place: u64) -> Option<Instant> {
        if place >= self.transactions_max || Instant::now() >= self.end {
            return None;
        }
        let Some(period) = self.period else { return Some(Instant::now()) };
        let arrival = self.began + period.mul_f64(place as f64);
        if arrival >= self.end {
            return None;
        }
        std::thread::sleep(arrival.saturating_duration_since(Instant::now()));
        Some(arrival)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise a slow server would slow the clients down, and the latencies would not show that others had to wait.
    #[test]
    fn in_an_open_loop_latencies_count_from_the_arrival() {
        let (second, now) = (Duration::from_secs(1), Instant::now());
        let mut schedule = Schedule {
            began: now - 60 * second,
            warm: now - 60 * second,
            end: now + 3600 * second,
            transactions_max: 50,
            period: Some(second),
        };
        assert_eq!(schedule.wait_for(7), Some(now - 53 * second));
        assert_eq!(schedule.wait_for(50), None);
        assert_eq!(schedule.arrived(), 50);
        schedule.period = None;
        assert!(schedule.wait_for(7).unwrap() >= now);
        schedule.end = now;
        assert_eq!(schedule.wait_for(7), None);
    }
}

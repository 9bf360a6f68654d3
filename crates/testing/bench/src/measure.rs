//! Measures several ways to do the same work, in turns within one run.
//!
//! The turns are so short that other load on the machine disturbs all ways alike. The first way is the baseline.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::{Duration, Instant};

use crate::clients::beside;
use crate::figures::{Figures, Quantiles, Times, median};
use crate::{BenchError, process};

const TURN: Duration = Duration::from_millis(50);
/// The warm-up of a round takes this part of the round's time, but at least one turn.
const WARM_UP: f64 = 0.25;
/// A way that is refused more often than this in one round fails the benchmark.
const REFUSED_MAX: u64 = 1_000;

/// The step that a commit takes, or the write that a commit is compared with.
pub(crate) const COMMIT: &str = "commit";

/// How long each step of one piece of work took.
pub(crate) type Timings = Vec<(&'static str, Duration)>;

/// Times the steps of one piece of work.
pub(crate) struct Stopwatch {
    began: Instant,
    last: Instant,
    timings: Timings,
}

impl Stopwatch {
    pub(crate) fn start() -> Self {
        let now = Instant::now();
        Self { began: now, last: now, timings: Vec::new() }
    }

    /// A step has ended, and the next one begins.
    pub(crate) fn lap(&mut self, step: &'static str) {
        let now = Instant::now();
        self.timings.push((step, now - self.last));
        self.last = now;
    }

    /// The whole has ended.
    pub(crate) fn stop(mut self, whole: &'static str) -> Timings {
        self.timings.push((whole, self.began.elapsed()));
        self.timings
    }
}

/// Does one piece of work.
pub(crate) type Work<'a> = Box<dyn FnMut() -> Result<Timings, BenchError> + Send + 'a>;

/// One of the ways that are compared.
pub(crate) struct Way<'a> {
    name: String,
    /// The process whose CPU time is measured.
    server: Option<u32>,
    /// Each client has a thread of its own.
    clients: Vec<Work<'a>>,
}

impl<'a> Way<'a> {
    pub(crate) fn new(name: &str, server: Option<u32>, clients: Vec<Work<'a>>) -> Self {
        Self { name: name.to_owned(), server, clients }
    }
}

/// What one client, or all clients together, did in one round.
#[derive(Default)]
struct Round {
    /// Pieces of work, those of the warm-up included.
    done: u64,
    counted: u64,
    busy: Duration,
    per_s: f64,
    refused: u64,
    cpu: Duration,
    times: BTreeMap<&'static str, Times>,
}

/// Measures each way for `seconds` in each round.
pub(crate) fn measure(
    mut ways: Vec<Way<'_>>,
    rounds: usize,
    seconds: f64,
) -> Result<Vec<Figures>, BenchError> {
    let mut done: Vec<Vec<Round>> = ways.iter().map(|_| Vec::new()).collect();
    for _ in 0..rounds {
        for (rounds, round) in done.iter_mut().zip(round(&mut ways, seconds)?) {
            rounds.push(round);
        }
    }
    ways.into_iter().zip(done).map(|(way, rounds)| medians(way, &rounds)).collect()
}

fn round(ways: &mut [Way<'_>], seconds: f64) -> Result<Vec<Round>, BenchError> {
    let servers: Vec<Option<u32>> = ways.iter().map(|way| way.server).collect();
    let cpu = |server: &Option<u32>| server.map(process::cpu).unwrap_or_default();
    let before: Vec<Duration> = servers.iter().map(cpu).collect();
    let turns =
        |seconds: f64| TURN.mul_f64((seconds / TURN.as_secs_f64()).ceil()) * servers.len() as u32;
    let warm = Instant::now() + turns(seconds * WARM_UP);
    let end = warm + turns(seconds);
    let (clients, ()) = beside(by_client(ways), |works, _| follow(works, warm, end), |_| Ok(()))?;
    let mut rounds: Vec<Round> = servers.iter().map(|_| Round::default()).collect();
    for of_client in clients {
        for (sum, round) in rounds.iter_mut().zip(of_client) {
            sum.add(round)?;
        }
    }
    for ((round, server), before) in rounds.iter_mut().zip(&servers).zip(before) {
        round.cpu = cpu(server).saturating_sub(before);
    }
    Ok(rounds)
}

/// The work of each client, by way. Some ways may have fewer clients than others.
fn by_client<'a, 'b>(ways: &'b mut [Way<'a>]) -> Vec<Vec<Option<&'b mut Work<'a>>>> {
    let count = ways.iter().map(|way| way.clients.len()).max().unwrap_or(0);
    let mut clients: Vec<Vec<_>> = (0..count).map(|_| Vec::new()).collect();
    for way in ways {
        let mut works = way.clients.iter_mut();
        clients.iter_mut().for_each(|client| client.push(works.next()));
    }
    clients
}

/// Does the work of one client. All clients change to the next way at the same moments.
fn follow(
    mut works: Vec<Option<&mut Work<'_>>>,
    warm: Instant,
    end: Instant,
) -> Result<Vec<Round>, BenchError> {
    let mut rounds: Vec<Round> = works.iter().map(|_| Round::default()).collect();
    loop {
        let began = Instant::now();
        let way = if began < end {
            ((end - began).as_nanos() / TURN.as_nanos()) as usize % works.len()
        } else {
            // On a busy machine, a client may have missed all turns of a way.
            let mut missed = works.iter().zip(&rounds);
            match missed.position(|(work, round)| work.is_some() && round.counted == 0) {
                Some(way) => way,
                None => return Ok(rounds),
            }
        };
        match (works.get_mut(way), rounds.get_mut(way)) {
            (Some(Some(work)), Some(round)) => {
                let timings = work();
                let took = (began >= warm).then(|| began.elapsed());
                round.record(timings, took)?;
            }
            _ => std::thread::sleep(Duration::from_millis(1)),
        }
    }
}

impl Round {
    /// Counts one piece of work. `took` is missing during the warm-up.
    fn record(
        &mut self,
        timings: Result<Timings, BenchError>,
        took: Option<Duration>,
    ) -> Result<(), BenchError> {
        self.busy += took.unwrap_or_default();
        match timings {
            Ok(timings) => {
                self.done += 1;
                if took.is_some() {
                    self.counted += 1;
                    for (step, time) in timings {
                        self.times(step)?.record(time)?;
                    }
                }
            }
            Err(BenchError::Refused(_)) if self.refused < REFUSED_MAX => self.refused += 1,
            Err(why) => return Err(why),
        }
        Ok(())
    }

    fn times(&mut self, step: &'static str) -> Result<&mut Times, BenchError> {
        Ok(match self.times.entry(step) {
            Entry::Occupied(times) => times.into_mut(),
            Entry::Vacant(entry) => entry.insert(Times::new()?),
        })
    }

    /// Adds what another client did at the same time.
    fn add(&mut self, client: Self) -> Result<(), BenchError> {
        self.done += client.done;
        self.refused += client.refused;
        self.per_s += client.counted as f64 / client.busy.as_secs_f64().max(1e-9);
        for (step, times) in client.times {
            self.times(step)?.add(&times)?;
        }
        Ok(())
    }
}

/// The medians over the rounds of one way.
fn medians(way: Way<'_>, rounds: &[Round]) -> Result<Figures, BenchError> {
    let steps = rounds.iter().flat_map(|round| round.times.keys());
    let times = steps.map(|step| {
        let times: Vec<Quantiles> =
            rounds.iter().filter_map(|round| Some(round.times.get(step)?.quantiles())).collect();
        (*step, Quantiles::medians(&times))
    });
    let times: BTreeMap<_, _> = times.collect();
    if times.is_empty() {
        let why = format!("{}: nothing was done in the time of a round", way.name);
        return Err(BenchError::Failed(why));
    }
    let cpu = |round: &Round| round.cpu.as_secs_f64() * 1e6 / round.done.max(1) as f64;
    Ok(Figures {
        way: way.name,
        per_s: median(rounds.iter().map(|round| round.per_s)),
        refused: rounds.iter().map(|round| round.refused).sum(),
        server_cpu_us: way.server.map(|_| median(rounds.iter().map(cpu))),
        times,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::figures::compare;

    /// Work that takes some milliseconds.
    fn step(millis: u64) -> Work<'static> {
        let time = Duration::from_millis(millis);
        Box::new(move || {
            std::thread::sleep(time);
            Ok(vec![("step", time)])
        })
    }

    #[test]
    fn ways_are_measured_side_by_side() {
        let ways = vec![
            Way::new("slow", None, vec![step(4)]),
            Way::new("fast", None, vec![step(1), step(1)]),
        ];
        let [slow, fast] = &measure(ways, 3, 0.1).unwrap()[..] else { panic!() };
        assert!((3_900.0..4_100.0).contains(&slow.time("step").p50_us), "{slow:?}");
        assert!((990.0..1_010.0).contains(&fast.time("step").p99_us), "{fast:?}");
        assert!(fast.per_s > slow.per_s);
        assert!(compare("", &[slow.clone(), fast.clone()]).contains("0.25x"));
    }

    #[test]
    fn every_way_is_measured_even_if_the_others_take_all_of_the_time() {
        let ways = [200, 1].map(|millis| Way::new("", None, vec![step(millis)]));
        assert_eq!(measure(ways.into(), 1, 0.05).unwrap().len(), 2);
    }

    #[test]
    fn a_refusal_is_counted_and_a_failure_ends_the_measurement() {
        let mut count = 0;
        let sometimes: Work<'_> = Box::new(|| {
            count += 1;
            match count % 2 {
                0 => Err(BenchError::Refused(String::new())),
                _ => Ok(vec![("step", Duration::from_millis(1))]),
            }
            .inspect_err(|_| std::thread::sleep(Duration::from_millis(1)))
        });
        assert!(measure(vec![Way::new("", None, vec![sometimes])], 1, 0.1).unwrap()[0].refused > 0);
        let fails: Work<'_> = Box::new(|| Err(BenchError::Failed("no answer".to_owned())));
        let failed = measure(vec![Way::new("", None, vec![fails])], 1, 0.1).unwrap_err();
        assert_eq!(failed.to_string(), "no answer");
    }
}

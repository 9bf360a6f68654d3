//! Tests of the bound on the questions that the client makes Anna queue for a dead storage node.

use std::collections::{BTreeMap, BTreeSet};

use xxhash_rust::xxh3::xxh3_64;

use super::super::questions::Standing;
use super::super::*;
use super::bench::*;
use crate::metadata::key_of_factor;
use aft_wire::anna::AnnaError;

const ROUTING: [&str; 2] = ["tcp://r:6450", "tcp://r:6451"];
const STEP: Duration = Duration::from_millis(100);

/// An Anna whose node [`A`] keeps all values, and whose node [`B`] keeps half of the replication factors.
struct Anna {
    bench: Bench,
    is_dead: bool,
    /// Whether [`B`] has left the cluster, so that [`A`] keeps all factors.
    has_left: bool,
    /// Each thread with the keys whose factors it has.
    known: BTreeSet<(String, String)>,
    /// Number of questions that each thread has queued for [`B`].
    queued: BTreeMap<String, usize>,
    /// Number of keys that were used so far.
    keys: usize,
}

fn has_factor_on_b(key: &str) -> bool {
    xxh3_64(key.as_bytes()).is_multiple_of(2)
}

impl Anna {
    fn new() -> Self {
        let (known, queued) = Default::default();
        Self {
            bench: Bench::with(&ROUTING),
            is_dead: false,
            has_left: false,
            known,
            queued,
            keys: 0,
        }
    }

    /// Whether a thread can answer for a key. Otherwise the thread queues a question.
    fn serves(&mut self, thread: &str, key: &str) -> bool {
        let place = (thread.to_owned(), key.to_owned());
        let is_stuck = self.is_dead && !self.has_left && has_factor_on_b(key);
        if key_of_factor(key).is_none() && is_stuck && !self.known.contains(&place) {
            *self.queued.entry(thread.to_owned()).or_default() += 1;
            return false;
        }
        self.known.insert(place);
        true
    }

    fn answer_all(&mut self) {
        while !self.bench.lookups.is_empty() || !self.bench.key_requests.is_empty() {
            for lookup in std::mem::take(&mut self.bench.lookups) {
                let key = &lookup.message.keys[0];
                let is_on_b = key_of_factor(key).is_some_and(has_factor_on_b) && !self.has_left;
                if self.serves(&lookup.to, key) {
                    let answer = addresses(&lookup.message, &[if is_on_b { B } else { A }]);
                    self.bench.events([Event::AddressAnswer(answer)]);
                }
            }
            for request in std::mem::take(&mut self.bench.key_requests) {
                let is_heard = request.to == A || !self.is_dead;
                for key in keys(&request).into_iter().filter(|_| is_heard) {
                    if self.serves(&request.to, key) {
                        self.bench.answer(&request, vec![failed(key, AnnaError::KeyDne)]);
                    }
                }
            }
        }
    }

    /// Reads keys in each step of a time. Returns whether each read has succeeded.
    fn read(
        &mut self,
        time: Duration,
        mut keys: impl FnMut(&mut Self) -> Vec<String>,
    ) -> Vec<(String, bool)> {
        let (end, mut started) = (self.bench.now + time, BTreeMap::new());
        while self.bench.now < end + WITHIN {
            for key in if self.bench.now < end { keys(self) } else { Vec::new() } {
                started.insert(self.bench.start(&[(&key, get())])[0], key);
            }
            self.answer_all();
            self.bench.pass(STEP);
            self.answer_all();
        }
        let done = std::mem::take(&mut self.bench.done);
        assert_eq!(done.len(), started.len());
        done.into_iter().map(|(op, answer)| (started[&op].clone(), answer.is_ok())).collect()
    }

    fn read_new(&mut self, seconds: u64) -> Vec<(String, bool)> {
        self.read(Duration::from_secs(seconds), |anna| {
            anna.keys += 4;
            (anna.keys - 4..anna.keys).map(|number| format!("key {number}")).collect()
        })
    }

    fn most_queued(&self) -> usize {
        self.queued.values().copied().max().unwrap_or(0)
    }

    fn jammed() -> Self {
        let mut anna = Self::new();
        anna.read_new(1);
        anna.is_dead = true;
        anna.read_new(10);
        anna
    }
}

#[test]
fn new_keys_queue_a_bounded_number_of_questions_and_fail_only_if_their_factor_is_dead() {
    let mut anna = Anna::jammed();
    for (key, has_succeeded) in anna.read_new(120) {
        assert_eq!(has_succeeded, !has_factor_on_b(&key), "{key}");
    }
    assert_eq!(anna.most_queued(), Standing::New.share());
}

#[test]
fn a_key_that_is_tried_without_end_queues_a_few_questions() {
    let key = (0..).map(|number| format!("id {number}")).find(|key| has_factor_on_b(key)).unwrap();
    // In the second run, only the storage thread lacks the factor.
    for knowing in [&[][..], &ROUTING[..]] {
        let mut anna = Anna::new();
        anna.known.extend(knowing.iter().map(|thread| ((*thread).to_owned(), key.clone())));
        anna.is_dead = true;
        anna.read(Duration::from_secs(300), |_| vec![key.clone()]);
        assert!((1..=Standing::New.share()).contains(&anna.most_queued()), "{:?}", anna.queued);
    }
}

#[test]
fn a_key_that_routing_has_served_is_found_while_new_keys_are_stuck() {
    let mut anna = Anna::jammed();
    let served: Vec<_> = (0..40).map(|number| format!("key {number}")).collect();
    assert!(served.iter().all(|key| !anna.bench.core.cache.contains(key)));
    assert!(anna.read(STEP, |_| served.clone()).iter().all(|(_, has_succeeded)| *has_succeeded));
}

#[test]
fn a_restarted_routing_node_gets_a_bounded_number_of_questions_for_the_keys_that_it_had_served() {
    let mut anna = Anna::new();
    let served: Vec<_> = anna.read_new(20).into_iter().map(|(key, _)| key).collect();
    anna.known.retain(|(thread, _)| thread == A);
    anna.is_dead = true;
    let mut turns = served.chunks(4).cycle();
    anna.read(Duration::from_secs(120), |_| turns.next().unwrap().to_vec());
    assert_eq!(anna.most_queued(), Standing::Served.share() + Standing::New.share());
}

#[test]
fn the_shares_are_free_again_when_the_dead_node_is_back_or_has_left() {
    for has_left in [false, true] {
        let mut anna = Anna::jammed();
        // No answer to a queued question ever comes.
        anna.is_dead = has_left;
        anna.has_left = has_left;
        assert!(anna.read_new(10).iter().all(|(_, has_succeeded)| *has_succeeded));
        anna.bench.start(&[("one more", get())]);
        assert!(anna.bench.lookups.iter().all(|lookup| lookup.message.keys == ["one more"]));
    }
}

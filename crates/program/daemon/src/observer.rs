//! Watches what goes into the node and what comes out of it: for metrics, for the admin page and for traces.
//!
//! All of this runs on the worker's thread, so each call does little work and takes no lock.

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;

use super::counters::Counters;
use super::hot_keys::{KeyUse, Reservoir};
use aft_api::TraceParent;
use aft_core::{AttemptId, Map};
use aft_node::{AttemptEnd, Effect, Event, Now, Refusal, StoreRequest};
use aft_ops::admin::SECONDS;
use aft_ops::admin::overview::Sample;
use aft_ops::refusals::{code, refusal};
use aft_ops::traces::Tracer;
use aft_unix_zeromq::RequestKind;

/// A commit request is answered within this time.
const COMMIT_WITHIN: Duration = Duration::from_secs(11);

/// What has happened since the last overview.
#[derive(Default)]
pub(super) struct Activity {
    /// Only the counts of transactions and requests are set.
    pub(super) sample: Sample,
    pub(super) keys: Reservoir,
    pub(super) conflicts: Reservoir,
    /// The first refusal of each kind, and the number of such refusals.
    pub(super) refusals: BTreeMap<&'static str, (Refusal, u64)>,
    /// Start of the period, as [`Now::elapsed`].
    pub(super) since: Duration,
}

/// See the [module's page](self).
pub(super) struct Observer {
    pub(super) counters: Counters,
    activity: Activity,
    random: Rng,
    /// When the commit of an attempt was requested, until the commit is sent to the store.
    preparing: Map<AttemptId, Duration>,
    tracer: Option<Tracer>,
}

impl Observer {
    pub(super) fn new(tracer: Option<Tracer>) -> Self {
        Self {
            counters: Counters::new(),
            activity: Activity::default(),
            // No promise depends on these numbers.
            random: Rng::with_seed(1),
            preparing: Map::default(),
            tracer,
        }
    }

    /// A request of a client, which arrived at `at`, goes to the node.
    pub(super) fn requested(
        &mut self,
        now: Now,
        at: Duration,
        event: &Event,
        parent: Option<TraceParent>,
    ) {
        let waited = now.elapsed.saturating_sub(at);
        let (random, sample) = (&mut self.random, &mut self.activity.keys);
        match event {
            Event::Get { keys, .. } => {
                keys.iter().for_each(|key| sample.add(random, key, KeyUse::Read));
            }
            Event::Put { writes, .. } => {
                writes.iter().for_each(|(key, _)| sample.add(random, key, KeyUse::Write));
            }
            Event::Commit { txn, .. } => {
                self.counters.commit_queued(waited);
                self.preparing.entry(txn.clone()).or_insert(now.elapsed);
            }
            _ => {}
        }
        if let Some(tracer) = &mut self.tracer {
            tracer.requested(waited, event, parent);
        }
    }

    /// An answer of the store goes to the node.
    pub(super) fn stored(&mut self, event: &Event) {
        if let (Some(tracer), Event::Stored { op, result }) = (&mut self.tracer, event) {
            tracer.stored(*op, result);
        }
    }

    /// The node has ordered an effect.
    pub(super) fn ordered(&mut self, now: Now, effect: &Effect) {
        match effect {
            Effect::Reply { answer, .. } => {
                refusal(answer).into_iter().for_each(|why| self.refused(why))
            }
            Effect::Store { request: StoreRequest::Commit(batch, _), .. } => {
                if let Some(since) = self.preparing.remove(&batch.commit.version.writer) {
                    self.counters.commit_prepared(now.elapsed.saturating_sub(since));
                }
            }
            Effect::Ended { attempt, end } => {
                self.preparing.remove(attempt);
                self.ended(end);
            }
            _ => {}
        }
        if let Some(tracer) = &mut self.tracer {
            tracer.ordered(effect);
        }
    }

    /// A reply was sent.
    pub(super) fn answered(&mut self, kind: RequestKind, took: Duration) {
        self.counters.answered(kind, took);
        let seconds = took.as_secs_f64();
        let bucket = SECONDS.partition_point(|end| *end < seconds);
        let requests = &mut self.activity.sample.requests;
        requests.resize(requests.len().max(bucket + 1), 0);
        requests[bucket] += 1;
    }

    /// A request got the stored outcome of its transaction id.
    pub(super) fn replayed(&mut self) {
        self.activity.sample.replays += 1;
    }

    /// Forgets commit requests that have reached neither the store nor the end of an attempt, such as repeated ones.
    pub(super) fn tidy(&mut self, now: Duration) {
        self.preparing.retain(|_, since| now < *since + COMMIT_WITHIN);
    }

    /// Returns what has happened since the last call.
    pub(super) fn take_activity(&mut self, now: Duration) -> Activity {
        std::mem::replace(&mut self.activity, Activity { since: now, ..Activity::default() })
    }

    fn refused(&mut self, why: &Refusal) {
        let (reason, code) = (why.label(), code(why).name());
        tracing::debug!(event = "request.refused", code, reason, "{why}");
        self.activity.refusals.entry(reason).or_insert_with(|| (why.clone(), 0)).1 += 1;
    }

    fn ended(&mut self, end: &AttemptEnd) {
        self.counters.ended(end);
        let Activity { sample, conflicts, .. } = &mut self.activity;
        match end {
            AttemptEnd::Committed(_) => sample.commits += 1,
            AttemptEnd::ReadOnly => sample.read_only += 1,
            AttemptEnd::Elsewhere => {}
            AttemptEnd::Aborted(why) => {
                *sample.aborts.entry(why.label().to_owned()).or_default() += 1;
                if let Refusal::Conflict(key) | Refusal::LostUpdate(key) = why {
                    conflicts.add(&mut self.random, key, KeyUse::Conflict);
                }
            }
        }
    }
}

//! Runs the rules on records in memory, without a node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::*;
use crate::queue::batch::Pending;
use crate::queue::ids;
use crate::queue::records::Progress;
use crate::queue::request::{Call, Reports};
use crate::queue::source::Rest;
use crate::records::Declaration;
use crate::task::TaskId;
use aft_api::v1::QueuedMessage;
use aft_storage::Storage;
use aft_storage::memory::MemoryStore;

const SECOND_NS: u64 = 1_000_000_000;
/// Two messages with one key, and one without a key.
const PAID: &str = "1~ka~00000000";
const SHIPPED: &str = "2~ka~00000000";
const OTHER: &str = "3";

/// A shared group whose first pause lasts for a second.
struct Queue {
    group: Group,
    records: Records,
    now_ns: u64,
    grace_end_ns: u64,
    conflicts: usize,
    /// The last delivery to each consumer.
    jobs: BTreeMap<String, Receipt>,
    dead_letters: Vec<DeadLetter>,
    recalled_letters: Vec<String>,
}

/// A worker's thread with a time-out of 10 s and a lease of 1,000 s.
fn worker(name: &str) -> Call {
    Call {
        consumer: name.to_owned(),
        host: name.to_owned(),
        lease_ms: 1_000_000,
        job_timeout_ms: 10_000,
        counts_overdue: true,
        is_worker: true,
        ..Call::default()
    }
}

impl Queue {
    fn new(messages: &[&str], limit: u32, deliveries_max: u32) -> Self {
        let declaration =
            Declaration { shared: true, limit, deliveries_max, ..Declaration::default() };
        let mut records = Records { declaration, holders: Some(Vec::new()), ..Records::default() };
        for id in messages {
            records.payloads.insert((*id).to_owned(), Some(Bytes::new()));
            records.letter_ids.insert((*id).to_owned(), format!("letter of {id}"));
            records
                .progress
                .insert((*id).to_owned(), Progress { acknowledgement: None, history: None });
        }
        let group = Group::new("topic", "group");
        Self {
            group,
            records,
            now_ns: SECOND_NS,
            grace_end_ns: 0,
            conflicts: 0,
            jobs: BTreeMap::new(),
            dead_letters: Vec::new(),
            recalled_letters: Vec::new(),
        }
    }

    fn pass(&mut self, seconds: u64) {
        self.now_ns += seconds * SECOND_NS;
    }

    /// The first unhandled message of each key, as a source offers them.
    fn candidates(&self) -> Vec<String> {
        let mut keys = BTreeSet::new();
        let open =
            self.records.progress.iter().filter(|(_, progress)| progress.acknowledgement.is_none());
        open.map(|(id, _)| id)
            .filter(|id| keys.insert(ids::ordering_key(id).unwrap_or(id)))
            .cloned()
            .collect()
    }

    fn round(&mut self, call: Call, reports: Reports) -> Reply {
        let takes = call.limit > 0;
        let call = Arc::new(Call { reports: Arc::new(reports), ..call });
        let request = Pending { task: TaskId(0), call, is_new: true, takes, until: Duration::ZERO };
        let Ok(mut decision) = decide(&Input {
            group: &self.group,
            batch: &Batch { requests: vec![request], departures: Vec::new(), has_changed: false },
            records: &self.records,
            fetched: &Fetched {
                ids: self.candidates(),
                rest: Some(Rest::default()),
                ..Fetched::default()
            },
            position: None,
            may_fetch: false,
            conflicts: self.conflicts,
            now_ns: self.now_ns,
            grace_end_ns: self.grace_end_ns,
            door: 1,
            committed: &BTreeSet::new(),
            bound: &BTreeMap::new(),
            node: &NodeConfig {
                guards: MemoryStore::new().profile().guards,
                ..NodeConfig::default()
            },
            may_lack_deliveries: false,
            may_lack_candidates: false,
        }) else {
            panic!("the rules lack a record");
        };
        for (id, progress) in &mut self.records.progress {
            if decision.acknowledged.contains(id) {
                *progress = Progress { acknowledgement: Some(Bytes::new()), history: None };
            } else if let Some(history) = decision.change.writes().get(&self.group.history_key(id))
            {
                progress.history = Some(history.value.clone());
            }
        }
        self.records.state = decision.state;
        self.dead_letters.append(&mut decision.dead_letters);
        self.recalled_letters.extend(decision.recalled_letters);
        decision.replies.remove(0)
    }

    fn take_as(&mut self, call: Call) -> Option<QueuedMessage> {
        let name = call.consumer.clone();
        let mut reply = self.round(Call { limit: 1, ..call }, Reports::default());
        self.jobs.insert(name, reply.receipts.pop()?);
        reply.messages.pop()
    }

    /// The id of a worker's next message. Empty if it gets none.
    fn take(&mut self, name: &str) -> String {
        self.take_as(worker(name)).unwrap_or_default().id
    }

    fn renew(&mut self, call: Call) -> Reply {
        let holding = vec![self.jobs[&call.consumer].clone()];
        self.round(call, Reports { holding, ..Reports::default() })
    }

    fn finish(&mut self, name: &str) {
        let handled = vec![self.jobs[name].clone()];
        self.round(worker(name), Reports { handled, ..Reports::default() });
    }

    fn drop_all(&mut self, ids: &[&str]) -> Vec<String> {
        let dropped = ids.iter().map(|id| (*id).to_owned()).collect();
        self.round(Call::default(), Reports { dropped, ..Reports::default() }).ended
    }

    /// Lets two copies of the first message hang, until the time-out of the second one.
    fn hang_twice(&mut self) {
        assert_eq!(self.take("first"), PAID);
        self.pass(11);
        assert_eq!(self.take("second"), PAID);
        self.pass(10);
    }
}

#[test]
fn a_time_out_has_the_pause_of_a_failure() {
    let mut queue = Queue::new(&[PAID], 0, 0);
    queue.take("first");
    queue.pass(10);
    assert_eq!(queue.take("second"), "");
    queue.pass(1);
    assert_eq!(queue.take("second"), PAID);
}

#[test]
fn a_time_out_in_a_pool_or_a_test_has_no_pause() {
    let pool = Call { held_max: 2, counts_overdue: false, is_worker: false, ..worker("first") };
    for call in [pool, Call { skips_timeout_pause: true, ..worker("first") }] {
        let mut queue = Queue::new(&[PAID], 0, 0);
        queue.take_as(call);
        queue.pass(11);
        queue.records.declaration.pause_ms = 60_000;
        assert_eq!(queue.take("second"), PAID);
    }
}

#[test]
fn a_third_copy_waits_for_the_end_of_another_and_lets_other_messages_pass() {
    let mut queue = Queue::new(&[PAID, OTHER], 3, 0);
    queue.hang_twice();
    queue.pass(100);
    assert_eq!(queue.take("third"), OTHER);
    queue.finish("third");
    assert_eq!(queue.take("third"), "");
    queue.finish("first");
    assert_eq!(queue.take("third"), PAID);
}

#[test]
fn renewals_alone_make_a_dead_letter_of_a_message_whose_copies_hang() {
    let mut queue = Queue::new(&[PAID], 0, 4);
    queue.hang_twice();
    // The last two tries have pauses of 2 s and 4 s before their time-outs.
    queue.pass(25);
    queue.renew(worker("second"));
    assert!(queue.dead_letters.is_empty());
    queue.pass(1);
    queue.renew(worker("first"));
    queue.renew(worker("second"));
    let [DeadLetter { history, .. }] = &queue.dead_letters[..] else {
        panic!("not one dead letter")
    };
    let hosts: Vec<_> = history.past.iter().map(|past| past.host.as_str()).collect();
    assert_eq!((history.count, hosts), (4, vec!["first", "second", ""]));
}

#[test]
fn one_copy_uses_up_all_past_tries_only_if_it_fills_the_limit() {
    for (limit, dead_letters) in [(1, 1), (2, 0), (0, 0)] {
        let mut queue = Queue::new(&[PAID], limit, 3);
        queue.take("first");
        queue.pass(100);
        queue.renew(worker("first"));
        assert_eq!(queue.dead_letters.len(), dead_letters, "limit {limit}");
    }
}

#[test]
fn one_copy_uses_up_tries_if_all_threads_hang_and_not_behind_a_backlog() {
    for has_backlog in [false, true] {
        let mut queue = Queue::new(&[PAID, OTHER], 0, 3);
        queue.take("first");
        if has_backlog {
            queue.take_as(Call { job_timeout_ms: 0, ..worker("second") });
        }
        for _ in 0..4 {
            queue.pass(11);
            queue.renew(worker("first"));
        }
        assert_eq!(queue.dead_letters.is_empty(), has_backlog);
    }
}

#[test]
fn the_end_of_a_job_or_of_its_lease_recalls_a_letter_with_blocked_attempts() {
    for is_killed in [false, true] {
        let mut queue = Queue::new(&[PAID], 1, 3);
        queue.take("first");
        queue.pass(100);
        queue.renew(worker("first"));
        queue.take("second");
        let [DeadLetter { history, letter_id, .. }] = &queue.dead_letters[..] else {
            panic!("not one dead letter")
        };
        assert_eq!((history.count, history.blocked), (3, 2));
        let letter_id = letter_id.clone().unwrap();
        assert!(queue.recalled_letters.is_empty());
        match is_killed {
            true => queue.pass(1_000),
            false => queue.finish("first"),
        }
        queue.take("second");
        assert_eq!(queue.recalled_letters, [letter_id]);
    }
}

#[test]
fn a_letter_whose_attempts_have_all_begun_stays() {
    let mut queue = Queue::new(&[PAID], 0, 2);
    queue.hang_twice();
    queue.renew(worker("second"));
    queue.finish("first");
    queue.finish("second");
    assert_eq!((queue.dead_letters.len(), queue.recalled_letters.len()), (1, 0));
}

#[test]
fn a_waiting_message_gets_its_blocked_attempts_back() {
    let mut queue = Queue::new(&[PAID], 1, 9);
    let count = |queue: &Queue| History::of(queue.records.progress[PAID].history.as_ref()).count;
    queue.take("first");
    queue.pass(40);
    queue.renew(worker("first"));
    assert_eq!(count(&queue), 3);
    queue.finish("first");
    assert_eq!(count(&queue), 1);
    assert_eq!(queue.take_as(worker("first")).unwrap().deliveries, 2);
}

#[test]
fn a_copy_from_before_a_recall_blocks_attempts_only_beside_a_new_one() {
    const RECALLED: &str = "4~ka~i1.ka.00000000~00000000";
    let mut queue = Queue::new(&[PAID, RECALLED], 0, 4);
    queue.take("first");
    queue.drop_all(&[PAID]);
    assert_eq!(queue.take("second"), PAID, "consumers see the first id");
    queue.pass(100);
    queue.take("third");
    let [DeadLetter { id, history, .. }] = &queue.dead_letters[..] else {
        panic!("not one dead letter")
    };
    assert_eq!((id.as_str(), history.blocked), (RECALLED, 3));
}

#[test]
fn a_drain_keeps_the_try_that_its_free_threads_have_not_asked_for() {
    let draining = || Call { skips_timeout_pause: true, ..worker("first") };
    let mut queue = Queue::new(&[PAID], 0, 2);
    queue.take_as(draining());
    queue.pass(100);
    queue.renew(draining());
    assert_eq!(queue.take("second"), PAID);
}

#[test]
fn messages_whose_copies_fill_the_limit_together_use_up_their_tries() {
    let mut queue = Queue::new(&[PAID, OTHER], 2, 3);
    queue.take("first");
    queue.take("second");
    queue.pass(100);
    for name in ["first", "second", "first"] {
        queue.renew(worker(name));
    }
    assert_eq!(queue.dead_letters.len(), 2);
}

#[test]
fn the_next_message_of_a_key_waits_for_the_end_of_an_overdue_job_or_of_its_lease() {
    for is_killed in [false, true] {
        let mut queue = Queue::new(&[PAID, SHIPPED], 0, 0);
        queue.hang_twice();
        queue.finish("second");
        assert_eq!(queue.take("second"), "");
        match is_killed {
            true => queue.pass(1_000),
            false => queue.finish("first"),
        }
        assert_eq!(queue.take("second"), SHIPPED);
    }
}

#[test]
fn the_job_of_a_dropped_message_keeps_its_key_and_its_place() {
    for (next, limit) in [(SHIPPED, 0), (OTHER, 1)] {
        let mut queue = Queue::new(&[PAID, next], limit, 0);
        queue.take_as(Call { job_timeout_ms: 0, counts_overdue: false, ..worker("first") });
        assert_eq!(queue.drop_all(&[PAID]), [PAID]);
        assert_eq!(queue.take("second"), "");
        queue.finish("first");
        assert_eq!(queue.take("second"), next);
    }
}

#[test]
fn a_drop_counts_no_message_that_is_handled_or_gone() {
    let mut queue = Queue::new(&[PAID, SHIPPED, OTHER], 0, 0);
    queue.take("first");
    queue.finish("first");
    queue.records.payloads.insert(OTHER.to_owned(), None);
    assert_eq!(queue.drop_all(&[PAID, SHIPPED, OTHER]), [SHIPPED]);
}

#[test]
fn a_drop_that_has_lost_conflicts_changes_no_holder_and_takes_fewer_held_messages() {
    let mut queue = Queue::new(&[PAID, SHIPPED, OTHER], 0, 0);
    queue.take("first");
    queue.take("second");
    let before = queue.records.state.clone();
    queue.conflicts = 2;
    assert_eq!(queue.drop_all(&[PAID, SHIPPED, OTHER]), [PAID, SHIPPED]);
    assert_eq!(queue.records.state, before);
}

#[test]
fn a_lease_outlasts_an_outage_only_if_it_is_renewed_in_the_grace() {
    let untimed = || Call { job_timeout_ms: 0, ..worker("first") };
    for is_renewed in [false, true] {
        let mut queue = Queue::new(&[PAID], 0, 0);
        queue.take_as(untimed());
        queue.pass(2_000);
        queue.grace_end_ns = queue.now_ns + SECOND_NS;
        assert_eq!(queue.take("second"), "");
        if is_renewed {
            assert!(queue.renew(untimed()).lost.is_empty());
        }
        queue.pass(1);
        assert_eq!(queue.take("second").is_empty(), is_renewed);
    }
}

#[test]
fn a_job_that_has_ended_in_an_outage_does_not_time_out() {
    let plain_loop = || Call { counts_overdue: false, is_worker: false, ..worker("first") };
    for call in [|| worker("first"), plain_loop] {
        for has_ended in [false, true] {
            let mut queue = Queue::new(&[PAID], 0, 1);
            queue.take_as(call());
            queue.pass(20);
            queue.grace_end_ns = queue.now_ns + SECOND_NS;
            assert_eq!(queue.take("second"), "");
            assert!(queue.dead_letters.is_empty());
            if has_ended {
                queue.finish("first");
            }
            queue.pass(1);
            assert_eq!(queue.take("second"), "");
            assert_eq!(queue.dead_letters.is_empty(), has_ended);
        }
    }
}

#[test]
fn a_job_that_was_taken_for_dead_gets_its_key_back() {
    let mut queue = Queue::new(&[PAID, SHIPPED], 0, 0);
    queue.take("first");
    queue.pass(1_000);
    assert_eq!(queue.take("second"), PAID);
    assert_eq!(queue.renew(worker("first")).lost.len(), 1);
    queue.finish("second");
    assert_eq!(queue.take("second"), "");
}

#[test]
fn a_death_makes_a_dead_letter_only_of_a_job_that_has_run_alone() {
    let mut queue = Queue::new(&[PAID, OTHER], 0, 2);
    queue.take("killer");
    queue.take("bystander");
    queue.pass(1_000);
    for name in ["second killer", "second bystander"] {
        assert!(queue.take_as(worker(name)).expect("a message").must_run_alone);
    }
    queue.renew(Call { runs_alone: true, ..worker("second killer") });
    queue.pass(1_000);
    assert_eq!(queue.take("third bystander"), OTHER);
    assert_eq!(queue.dead_letters.iter().map(|letter| &letter.id).collect::<Vec<_>>(), [PAID]);
}

#[test]
fn the_last_try_of_a_silent_worker_does_not_time_out() {
    let mut queue = Queue::new(&[PAID], 0, 2);
    queue.hang_twice();
    assert_eq!(queue.take("third"), "");
    queue.pass(1_000);
    assert!(queue.take_as(worker("third")).expect("a message").must_run_alone);
}

#[test]
fn a_job_with_one_try_never_runs_twice() {
    let mut queue = Queue::new(&[PAID], 0, 1);
    queue.take("first");
    queue.pass(1_000);
    assert_eq!(queue.take("second"), "");
    assert_eq!(queue.dead_letters.len(), 1);
}

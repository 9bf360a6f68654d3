//! A node that takes a hinted message without a pick keeps the promises of a usual round.

use aft_api::reserved::MESSAGES;
use aft_api::v1::{self, Isolation, step::Step};
use aft_door::CallId;
use aft_node::StoreRequest;
use aft_storage::hints::Hint;

use crate::driver::{Driver, alone, begin, commit, put};
use crate::queue::{TOPIC, consumer, declare, handled, message, next, shared, take};

/// The connection of the waiting consumer.
const WAITER: u64 = 7;

fn hint_at(id: &str) -> Hint {
    Hint::of_keys([(format!("{MESSAGES}{TOPIC}/{id}").as_str(), false)].into_iter())
}

fn settle(driver: &mut Driver) {
    (0..50).for_each(|_| driver.round());
}

fn wait(driver: &mut Driver, consume: v1::Consume) -> CallId {
    let call = driver.send(WAITER, alone(Step::Consume(v1::Consume { wait_ms: 5_000, ..consume })));
    settle(driver);
    call
}

/// A node whose waiting consumer gets the next offer, that consumer's request, and another node.
fn scene() -> (Driver, CallId, Driver) {
    let mut worker = Driver::ephemeral();
    let mut other = worker.beside();
    worker.scan_log();
    other.scan_log();
    worker.hints_arrive();
    declare(&mut other, shared());
    let call = wait(&mut worker, consumer("ada"));
    worker.hinted(&hint_at(&take(&mut other, Step::Emit(message("first"))).message_id));
    let first = worker.response(call).results.remove(0).messages.remove(0);
    let call = wait(&mut worker, handled("ada", &first));
    (worker, call, other)
}

#[test]
fn an_offer_is_committed_before_any_answer_of_the_store() {
    let (mut worker, call, mut other) = scene();
    worker.hinted(&hint_at(&take(&mut other, Step::Emit(message("second"))).message_id));
    assert!(worker.in_flight.iter().any(|(_, call)| matches!(call, StoreRequest::Commit(..))));
    assert_eq!(worker.response(call).results[0].messages[0].payload, "second");
    assert_eq!(next(&mut other, consumer("bob")), None);
}

#[test]
fn a_late_hint_delivers_no_message_that_another_node_holds_or_has_handled() {
    for is_handled in [false, true] {
        let (mut worker, call, mut other) = scene();
        take(&mut other, Step::Emit(message("second")));
        let second = next(&mut other, consumer("bob")).expect("a message");
        if is_handled {
            next(&mut other, handled("bob", &second));
        }
        let commits = worker.commits;
        worker.hinted(&hint_at(&second.id));
        settle(&mut worker);
        assert!(worker.commits > commits, "the node has tried the offer");
        assert_eq!(worker.responses.get(&call), None);
    }
}

/// The consumer leaves at once. The message commits at any moment of the offer, or after it.
#[test]
fn a_message_that_commits_after_its_hint_stays_free_and_uncounted_if_nobody_gets_it() {
    for rounds in 0..8 {
        let (mut worker, _, mut other) = scene();
        let begun = other.ask(1, begin(Isolation::ReadAtomic, Step::Emit(message("second"))));
        worker.hinted(&hint_at(&begun.results[0].message_id));
        worker.close(WAITER);
        (0..rounds).for_each(|_| worker.round());
        assert_eq!(other.ask(1, commit(&begun, put(["order"]))).error, None);
        settle(&mut worker);
        let second = next(&mut other, consumer("bob"));
        assert_eq!(second.map(|one| one.deliveries), Some(1), "after {rounds} rounds");
    }
}

/// The hint names only one of two messages, and comes at any moment near the end of the second consumer's wait.
#[test]
fn a_wait_that_ends_during_an_offer_does_not_call_the_queue_empty() {
    for rounds in 95..100 {
        let (mut worker, _, mut other) = scene();
        let brief = v1::Consume { wait_ms: 100, ..consumer("bob") };
        let call = worker.send(WAITER + 1, alone(Step::Consume(brief)));
        (0..rounds).for_each(|_| worker.round());
        take(&mut other, Step::Emit(message("second")));
        worker.hinted(&hint_at(&take(&mut other, Step::Emit(message("third"))).message_id));
        let result = worker.response(call).results.remove(0);
        assert!(result.is_pending || !result.messages.is_empty(), "after {rounds} rounds");
    }
}

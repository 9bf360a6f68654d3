//! Locks: who gets them when, and what a fence lets through.

use std::time::Duration;

use aft_api::v1::{self, Isolation, Lease, TransactRequest, TransactResponse, step::Step};

use crate::driver::{Driver, alone, begin, commit, get, put};
use crate::workers::ask_with;

const NAME: &str = "leader";
const TTL_MS: u32 = 30_000;

fn acquire(holder: &str, wait_ms: u32, token: u64) -> TransactRequest {
    let (name, holder) = (NAME.into(), holder.into());
    alone(Step::Acquire(v1::Acquire { name, holder, ttl_ms: TTL_MS, wait_ms, token }))
}

fn release(holder: &str) -> TransactRequest {
    alone(Step::Release(v1::Release {
        name: NAME.into(),
        holder: holder.into(),
        ..Default::default()
    }))
}

fn fence(token: u64) -> Step {
    Step::Fence(v1::Fence { name: NAME.into(), token })
}

fn code(response: &TransactResponse) -> &str {
    response.error.as_ref().map_or("", |failure| &failure.code)
}

fn lease(response: &TransactResponse) -> Option<Lease> {
    assert_eq!(response.error, None);
    response.results[0].lease
}

fn take(driver: &mut Driver, holder: &str) -> u64 {
    lease(&driver.ask(1, acquire(holder, 0, 0))).expect("the lock is free").token
}

fn pass(driver: &mut Driver, seconds: u64) {
    driver.elapsed += Duration::from_secs(seconds);
    (0..20).for_each(|_| driver.round());
}

fn fenced_write(id: &str, token: u64) -> TransactRequest {
    let steps = [fence(token), put(["a"])].map(|step| v1::Step { step: Some(step) }).into();
    let once = Some(v1::Once { id: id.into(), ..v1::Once::default() });
    TransactRequest { steps, once, ..TransactRequest::default() }
}

#[test]
fn tokens_grow_after_a_release_an_expiry_and_the_end_of_the_record() {
    let mut driver = Driver::new();
    let mut tokens = vec![take(&mut driver, "a")];
    assert_eq!(take(&mut driver, "a"), tokens[0], "a repeated request finds its own lease");
    driver.ask(1, release("a"));
    for (holder, seconds) in [("b", 0), ("c", 31), ("d", 3 * 86_400)] {
        pass(&mut driver, seconds);
        tokens.push(take(&mut driver, holder));
    }
    assert!(tokens.is_sorted_by(|one, next| one < next), "{tokens:?}");
}

#[test]
fn only_the_holder_renews_and_releases() {
    let mut driver = Driver::new();
    let token = take(&mut driver, "a");
    assert_eq!(code(&driver.ask(2, release("b"))), "");
    assert_eq!(code(&driver.ask(2, acquire("b", 0, token))), "LOCK_LOST");
    pass(&mut driver, 20);
    assert_eq!(lease(&driver.ask(1, acquire("a", 0, token))).unwrap().token, token);
    pass(&mut driver, 20);
    assert_eq!(code(&driver.ask(2, acquire("b", 0, 0))), "LOCK_HELD");
    pass(&mut driver, 11);
    take(&mut driver, "b");
    assert_eq!(code(&driver.ask(1, acquire("a", 0, token))), "LOCK_LOST");
    driver.ask(1, release("a"));
    assert_eq!(code(&driver.ask(1, acquire("a", 0, 0))), "LOCK_HELD");
}

#[test]
fn waiters_sleep_and_get_the_lock_in_their_order() {
    let mut driver = Driver::new();
    take(&mut driver, "a");
    let [first, second] = ["b", "c"].map(|holder| driver.send(2, acquire(holder, 60_000, 0)));
    pass(&mut driver, 0);
    for _ in 0..5_000 {
        driver.round();
        assert!(driver.in_flight.is_empty() && driver.responses.is_empty());
    }
    driver.ask(1, release("a"));
    assert_eq!(lease(&driver.responses.remove(&first).unwrap()), None);
    assert_eq!(code(&driver.ask(3, acquire("newcomer", 0, 0))), "LOCK_HELD");
    take(&mut driver, "b");
    pass(&mut driver, 5);
    assert!(driver.responses.is_empty());
    driver.ask(1, release("b"));
    assert_eq!(lease(&driver.response(second)), None);
    take(&mut driver, "c");
}

#[test]
fn many_dead_waiters_keep_a_lock_free_for_two_seconds() {
    let mut driver = Driver::new();
    take(&mut driver, "a");
    for dead in 0..20 {
        driver.send(2, acquire(&format!("dead {dead}"), 60_000, 0));
    }
    let mut call = driver.send(3, acquire("alive", 60_000, 0));
    (0..100).for_each(|_| driver.round());
    driver.ask(1, release("a"));
    let released = driver.elapsed;
    while lease(&driver.response(call)).is_none() {
        call = driver.send(3, acquire("alive", 60_000, 0));
    }
    assert_eq!((driver.elapsed - released + Duration::from_millis(100)).as_secs(), 2);
}

#[test]
fn a_lease_that_has_ended_during_its_commit_is_not_granted() {
    let mut driver = Driver::new();
    let (name, holder) = (NAME.into(), "a".into());
    let short =
        alone(Step::Acquire(v1::Acquire { name, holder, ttl_ms: 100, ..Default::default() }));
    let call = driver.send(1, short.clone());
    while !driver.in_flight.iter().any(|(_, one)| matches!(one, aft_node::StoreRequest::Commit(..)))
    {
        driver.round();
    }
    driver.elapsed += Duration::from_millis(200);
    let failure = driver.response(call).error.unwrap();
    assert_eq!((failure.reason.as_str(), failure.retry.is_some()), ("lease_ended", true));
    assert!(lease(&driver.ask(1, short)).is_some());
}

#[test]
fn a_later_holder_stops_a_running_transaction_at_each_level() {
    for level in [Isolation::ReadAtomic, Isolation::UpdateAtomic, Isolation::Serializable] {
        for last_step in [put(["a"]), get(["a"])] {
            let mut driver = Driver::new();
            let token = take(&mut driver, "a");
            pass(&mut driver, 31);
            let begun = driver.ask(1, begin(level, fence(token)));
            take(&mut driver, "b");
            let failure = driver.ask(1, commit(&begun, last_step)).error.unwrap();
            assert_eq!((&*failure.code, &*failure.key, failure.retry), ("LOCK_LOST", NAME, None));
            assert_eq!(code(&driver.ask(1, begin(level, fence(token)))), "LOCK_LOST");
            assert_eq!(driver.ask(1, alone(get(["a"]))).results[0].entries[0].value, None);
        }
    }
}

#[test]
fn renewals_and_waiters_do_not_disturb_the_holder() {
    let mut driver = Driver::new();
    let token = take(&mut driver, "a");
    let begun = driver.ask(1, begin(Isolation::Serializable, fence(token)));
    driver.send(2, acquire("b", 60_000, 0));
    driver.ask(1, acquire("a", 0, token));
    assert_eq!(code(&driver.ask(1, commit(&begun, put(["a"])))), "");
}

#[test]
fn a_fence_does_not_raise_the_level() {
    let mut driver = Driver::new();
    let token = take(&mut driver, "a");
    let begun = driver.ask(1, begin(Isolation::ReadAtomic, fence(token)));
    driver.ask(1, TransactRequest { attempt: begun.attempt.clone(), ..alone(get(["a"])) });
    driver.ask(2, alone(put(["a"])));
    assert_eq!(code(&driver.ask(1, commit(&begun, put(["a"])))), "");
}

#[test]
fn a_fence_holds_for_days_and_ends_with_the_release() {
    let mut driver = Driver::new();
    let token = take(&mut driver, "a");
    for half_day in 0..6 {
        pass(&mut driver, 43_200);
        assert!(lease(&driver.ask(1, acquire("a", 0, token))).is_some());
        assert_eq!(code(&driver.ask(1, fenced_write(&format!("work {half_day}"), token))), "");
    }
    let begun = driver.ask(1, begin(Isolation::ReadAtomic, fence(token)));
    driver.ask(1, release("a"));
    assert_eq!(code(&driver.ask(1, commit(&begun, put(["a"])))), "LOCK_LOST");
    assert_eq!(code(&driver.ask(1, fenced_write("late", token))), "LOCK_LOST");
}

#[test]
fn an_id_that_has_taken_effect_is_a_replay_for_each_holder() {
    let mut driver = Driver::new();
    let old = take(&mut driver, "a");
    assert_eq!(code(&driver.ask(1, fenced_write("whole", old))), "");
    pass(&mut driver, 31);
    let new = take(&mut driver, "b");
    for token in [old, new] {
        let again = driver.ask(1, fenced_write("whole", token));
        assert_eq!((code(&again), again.replayed), ("", true));
    }
    assert_eq!(code(&driver.ask(1, fenced_write("open", old))), "LOCK_LOST");
    let retried = driver.ask(1, fenced_write("open", new));
    assert_eq!((code(&retried), retried.replayed), ("", false));
}

#[test]
fn bad_requests_are_invalid() {
    let mut driver = Driver::new();
    let good = v1::Acquire { name: NAME.into(), holder: "a".into(), ..Default::default() };
    let bad = [
        v1::Acquire { name: String::new(), ..good.clone() },
        v1::Acquire { name: "n".repeat(513), ..good.clone() },
        v1::Acquire { holder: String::new(), ..good.clone() },
        v1::Acquire { ttl_ms: 99, ..good.clone() },
        v1::Acquire { wait_ms: 60_001, ..good.clone() },
        v1::Acquire { wait_ms: 1, token: 1, ..good.clone() },
    ];
    let others = [begin(Isolation::ReadAtomic, Step::Acquire(good)), alone(fence(0))];
    for request in bad.into_iter().map(|one| alone(Step::Acquire(one))).chain(others) {
        assert_eq!(code(&driver.ask(1, request.clone())), "INVALID", "{request:?}");
    }
}

#[test]
fn a_release_does_not_overtake_the_request_that_it_takes_back() {
    let mut driver = Driver::new();
    let holders = Vec::from_iter((0..20).map(|number| format!("cancelled {number}")));
    let mut calls =
        Vec::from_iter(holders.iter().map(|holder| driver.send(1, acquire(holder, 1, 0))));
    calls.extend(holders.iter().map(|holder| driver.send(2, release(holder))));
    calls.into_iter().for_each(|call| drop(driver.response(call)));
    take(&mut driver, "next");
}

#[test]
fn a_request_that_arrives_after_its_holder_has_given_up_takes_nothing() {
    let mut driver = Driver::new();
    let release = v1::Release { name: NAME.into(), holder: "a".into(), token: 0, gives_up: true };
    driver.ask(1, alone(Step::Release(release)));
    assert_eq!(code(&driver.ask(2, acquire("a", 5_000, 0))), "LOCK_HELD");
    take(&mut driver, "b");
}

#[test]
fn a_crowd_shares_its_commits_and_a_change_of_hands_wakes_one_waiter() {
    let mut driver = Driver::new();
    take(&mut driver, "holder");
    let before = driver.commits;
    let calls =
        Vec::from_iter((0..400).map(|one| driver.send(one, acquire(&one.to_string(), 60_000, 0))));
    pass(&mut driver, 0);
    assert!(driver.commits - before <= 3, "{}", driver.commits - before);
    let (commits, reads) = (driver.commits, driver.keys_read);
    driver.ask(1, release("holder"));
    for (number, call) in calls.into_iter().enumerate().take(10) {
        assert_eq!(lease(&driver.response(call)), None);
        take(&mut driver, &number.to_string());
        assert!(driver.responses.is_empty());
        driver.ask(1, release(&number.to_string()));
    }
    assert_eq!(driver.commits - commits, 21);
    assert!(driver.keys_read - reads < 100, "{}", driver.keys_read - reads);
}

#[test]
fn a_release_by_force_stops_only_the_holder_with_its_token() {
    let mut driver = Driver::new();
    let token = take(&mut driver, "a");
    let force =
        alone(Step::Release(v1::Release { name: NAME.into(), token, ..Default::default() }));
    assert_eq!(code(&driver.ask(2, force.clone())), "");
    assert_eq!(code(&driver.ask(1, fenced_write("late", token))), "LOCK_LOST");
    assert_eq!(code(&driver.ask(1, acquire("a", 0, token))), "LOCK_LOST");
    let next = take(&mut driver, "b");
    driver.ask(2, force);
    assert_eq!(code(&driver.ask(1, fenced_write("next", next))), "");
}

#[test]
fn a_listing_shows_tokens_leases_and_waiters_and_no_foreign_name() {
    let mut driver = Driver::new();
    for name in (0..150).flat_map(|number| [format!("foreign {number}"), format!("own {number}")]) {
        let step = v1::Acquire { name, holder: "a".into(), ..Default::default() };
        driver.ask(1, alone(Step::Acquire(step)));
    }
    let token = take(&mut driver, "a");
    driver.send(2, acquire("b", 60_000, 0));
    pass(&mut driver, 10);
    let (mut step, mut locks) = (v1::Locks::default(), Vec::new());
    while locks.is_empty() || !step.start_after.is_empty() {
        let page =
            ask_with(&mut driver, &["own", NAME], Step::Locks(step.clone())).results.remove(0);
        assert!(!format!("{page:?}").contains("foreign"));
        locks.extend(page.locks);
        step.start_after = page.next;
    }
    let v1::LockStatus { name, lease_left_ms, waiters, .. } = &locks[0];
    assert_eq!(
        (locks.len(), &**name, locks[0].token, lease_left_ms / 1_000, *waiters),
        (151, NAME, token, 19, 1)
    );
    let foreign = v1::Locks { name: "foreign 1".into(), ..Default::default() };
    assert_eq!(code(&ask_with(&mut driver, &["own"], Step::Locks(foreign))), "FORBIDDEN");
}

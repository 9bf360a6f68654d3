//! What chains cost, and what their neighbours, their store and time can do to them.

use std::sync::Arc;
use std::time::Duration;

use aft_api::v1::transact_request::End;
use aft_api::v1::{self, Isolation, State, TransactRequest, TransactResponse, step::Step};
use aft_door::{Caller, Rights};
use aft_node::{Event, StoreRequest};

use crate::additions::{reason, value};
use crate::driver::{Driver, alone, begin, commit, get, put};

pub fn sealing(name: &str, request: TransactRequest) -> TransactRequest {
    let function = Some(v1::Function { name: name.into(), ..Default::default() });
    TransactRequest {
        function,
        end: Some(End::HandOn(v1::Mark {})),
        seal: Some(v1::Seal::default()),
        ..request
    }
}

pub fn first(id: &str, name: &str, step: Step) -> TransactRequest {
    let once = Some(v1::Once { id: id.into(), ..Default::default() });
    sealing(name, TransactRequest { once, ..begin(Isolation::ReadAtomic, step) })
}

pub fn resuming(tokens: &[String], step: Step) -> TransactRequest {
    let resume = Some(v1::Resume { tokens: tokens.to_vec(), ..Default::default() });
    TransactRequest { resume, ..alone(step) }
}

pub fn last(tokens: &[String]) -> TransactRequest {
    TransactRequest {
        end: Some(End::Commit(v1::Commit::default())),
        ..resuming(tokens, put(["done"]))
    }
}

pub fn token_of(response: TransactResponse) -> [String; 1] {
    assert_eq!(response.error, None);
    assert_ne!(response.next_token, "");
    [response.next_token]
}

fn child() -> Driver {
    let mut driver = Driver::ephemeral();
    driver.scans_log = true;
    driver
}

/// The bytes that a DAG sends to the store, and the rounds of its join on a node that has seen nothing of it.
fn cost_of(steps: usize, is_wide: bool, has_names: bool) -> (usize, u128) {
    let mut driver = child();
    let name = |number: usize| if has_names { format!("line/{number}") } else { String::new() };
    let shared = put((0..steps / 10).map(|row| format!("shared/{row:0500}")));
    let mut before = token_of(driver.ask(1, first("import", &name(0), shared)));
    let mut ends = Vec::new();
    for number in 1..=steps {
        let own = put([format!("{number:0100}")]);
        let token = token_of(driver.ask(1, sealing(&name(number), resuming(&before, own))));
        if is_wide { ends.extend(token) } else { before = token }
    }
    ends.extend(before);
    let mut joiner = driver.beside();
    assert_eq!(joiner.ask(1, last(&ends)).error, None);
    let rounds = (joiner.elapsed - driver.elapsed).as_millis();
    for key in [format!("shared/{:0500}", 0), format!("{:0100}", 1), format!("{steps:0100}")] {
        assert!(value(&mut joiner, &key).is_some(), "{key}");
    }
    (driver.committed_bytes + joiner.committed_bytes, rounds)
}

#[test]
fn ten_times_the_functions_send_at_most_fifteen_times_the_bytes() {
    for (is_wide, has_names) in [(false, true), (true, true), (false, false), (true, false)] {
        let [(few, _), (many, rounds)] =
            [100, 1_000].map(|steps| cost_of(steps, is_wide, has_names));
        let found =
            format!("wide: {is_wide}, names: {has_names}: {few} and {many} bytes, {rounds} rounds");
        println!("{found}");
        assert!(many <= 15 * few && rounds <= 16, "{found}");
    }
}

#[test]
fn a_sealed_attempt_takes_no_request_and_its_retry_gets_a_token() {
    let mut driver = Driver::new();
    let sealed = driver.ask(1, first("report", "", put(["report"])));
    assert_eq!(reason(&driver.ask(2, commit(&sealed, put(["more"])))), "sealed");
    let retry = token_of(driver.ask(1, first("report", "", put(["report"]))));
    assert_eq!(driver.ask(2, last(&retry)).state(), State::Committed);
}

#[test]
fn no_token_hides_an_update_that_a_branch_of_the_first_attempt_has_lost() {
    let mut driver = Driver::new();
    let attempt = driver.ask(1, begin(Isolation::ReadAtomic, put(["order"]))).attempt;
    let running = |request| TransactRequest { attempt: attempt.clone(), ..request };
    for step in [get(["total"]), put(["total"])] {
        for branch in [7, 8] {
            let request = TransactRequest { branch, ..running(alone(step.clone())) };
            assert_eq!(driver.ask(1, request).error, None);
        }
    }
    let request = sealing("", running(TransactRequest::default()));
    let refused = driver.ask(1, TransactRequest { function: None, ..request });
    assert_eq!((reason(&refused), refused.state()), ("on_nodes", State::Running));
}

#[test]
fn parallel_updates_are_refused_with_and_without_names() {
    for names in [["left", "right"], ["", ""]] {
        let mut driver = Driver::new();
        let tokens = token_of(driver.ask(1, first("order", "", get(["total"]))));
        let update = |name| sealing(name, resuming(&tokens, put(["total"])));
        let branches = names.map(|name| token_of(driver.ask(1, update(name)))).concat();
        assert_eq!(reason(&driver.ask(1, last(&branches))), "parallel_writes", "{names:?}");
        assert_eq!(value(&mut driver, "total"), None);
    }
}

#[test]
fn a_reader_cannot_fill_the_store_with_stages() {
    let mut driver = Driver::new();
    let rights = Some(Arc::new(Rights { is_read_only: true, ..Rights::all() }));
    let reader = Caller { rights, ..Caller::default() };
    let wide = first("", "", get((0..100).map(|key| format!("{key:01000}"))));
    let mut reasons = Vec::new();
    for _ in 0..30 {
        let call = driver.send_as(reader.clone(), wide.clone());
        reasons.push(reason(&driver.response(call)).to_owned());
    }
    reasons.dedup();
    assert_eq!(reasons, ["", "read_only"]);
    assert!(driver.committed_bytes <= 1 << 20);
    token_of(driver.ask(1, wide));
}

#[test]
fn a_child_replaces_a_secret_that_the_store_has_lost() {
    let mut warm = child();
    token_of(warm.ask(1, first("before", "reserve", put(["order"]))));
    warm.lose_store_unnoticed();
    warm.elapsed += Duration::from_secs(31);
    warm.round();
    let token = token_of(warm.ask(1, first("after", "reserve", put(["order"]))));
    assert_eq!(warm.beside().ask(1, last(&token)).error, None);
}

#[test]
fn a_token_that_has_read_a_lost_commit_does_not_commit() {
    for (is_lost, wanted) in [(false, ""), (true, "failed_over")] {
        let mut driver = child();
        driver.event(aft_node::Event::StoreHistory(7));
        driver.ask(1, alone(put(["paid"])));
        let token = token_of(driver.ask(1, first("order", "check", get(["paid"]))));
        if is_lost {
            driver.lose_store_unnoticed();
        }
        driver.elapsed += Duration::from_secs(2);
        driver.ask(1, alone(put(["paid"])));
        assert_eq!(reason(&driver.ask(1, last(&token))), wanted);
    }
}

#[test]
fn a_token_beyond_the_memory_of_ids_does_not_say_that_nothing_took_effect() {
    let mut driver = Driver::new();
    let token = token_of(driver.ask(1, first("order", "reserve", put(["order"]))));
    driver.elapsed += Duration::from_secs(3_600);
    assert_eq!(reason(&driver.ask(1, last(&token))), "lifetime");
    driver.elapsed += Duration::from_secs(24 * 3_600);
    let failure = driver.ask(1, last(&token)).error.unwrap();
    assert_eq!((&*failure.reason, failure.retry), ("token_expired", None));
}

#[test]
fn a_step_that_fails_after_its_hand_over_or_a_restart_leaves_the_tokens_good() {
    for (has_restarted, confirm) in [(false, false), (true, false), (true, true)] {
        let mut driver = child();
        let tokens = token_of(driver.ask(1, first("order", "reserve", put(["stock"]))));
        let charge = sealing("charge", resuming(&tokens, put(["paid"])));
        let begun = driver.ask(1, TransactRequest { end: None, seal: None, ..charge });
        let running = TransactRequest { attempt: begun.attempt, ..TransactRequest::default() };
        let hand_on = sealing("charge", running);
        if has_restarted {
            driver = driver.beside();
        } else {
            token_of(driver.ask(1, TransactRequest { function: None, ..hand_on.clone() }));
        }
        let end = Some(End::Abort(v1::Mark {}));
        let mut abort = TransactRequest { end, seal: None, keep_open: true, confirm, ..hand_on };
        abort.set_isolation(Isolation::UpdateAtomic);
        assert_ne!(reason(&driver.ask(1, abort)), "request");
        assert_eq!(driver.ask(1, last(&tokens)).error, None, "{has_restarted} {confirm}");
    }
}

/// Begins a later step, and leaves it running.
fn enter(driver: &mut Driver, tokens: &[String]) -> TransactResponse {
    let step = sealing("cancel", resuming(tokens, put(["cancelled"])));
    driver.ask(1, TransactRequest { end: None, seal: None, ..step })
}

fn aborting(running: &TransactResponse) -> TransactRequest {
    TransactRequest {
        attempt: running.attempt.clone(),
        function: Some(v1::Function { name: "cancel".into(), ..Default::default() }),
        end: Some(End::Abort(v1::Mark {})),
        ..TransactRequest::default()
    }
}

/// A running step whose try another step has aborted, and the token of the retry.
fn straggler_and_retry(driver: &mut Driver, id: &str) -> (TransactResponse, [String; 1]) {
    let tokens = token_of(driver.ask(1, first(id, "reserve", put(["order"]))));
    let straggler = enter(driver, &tokens);
    let sibling = enter(driver, &tokens);
    assert_eq!(driver.ask(1, aborting(&sibling)).state(), State::Aborted);
    (straggler, token_of(driver.ask(1, first(id, "reserve", put(["order"])))))
}

#[test]
fn an_abort_in_an_earlier_try_ends_the_retry_also_after_a_restart() {
    let long = "long".repeat(40);
    for (id, has_restarted) in [("order/17", false), ("order/17", true), (&long, true)] {
        let mut driver = child();
        let (straggler, retry) = straggler_and_retry(&mut driver, id);
        if has_restarted {
            driver = driver.beside();
        }
        let aborted = driver.ask(1, aborting(&straggler));
        assert_eq!((reason(&aborted), aborted.state()), ("", State::Aborted));
        assert_eq!(reason(&driver.beside().ask(1, last(&retry))), "settled_aborted");
        let later = token_of(driver.ask(1, first(id, "reserve", put(["order"]))));
        assert_eq!(driver.ask(1, last(&later)).state(), State::Committed);
    }
}

#[test]
fn an_abort_that_cannot_find_the_retry_reports_no_success() {
    let mut driver = child();
    let id = "long".repeat(40);
    let tokens = token_of(driver.ask(1, first(&id, "reserve", put(["order"]))));
    let straggler = enter(&mut driver, &tokens);
    // A question for the outcome aborts the id without a note.
    let once = Some(v1::Once { id, ..Default::default() });
    let end = Some(End::Outcome(v1::Outcome::default()));
    let question = TransactRequest { once, end, ..TransactRequest::default() };
    assert_eq!(driver.beside().ask(1, question).state(), State::Aborted);
    let refused = driver.beside().ask(1, aborting(&straggler));
    assert_eq!((reason(&refused), refused.state()), ("successors", State::None));
}

#[test]
fn the_cleanup_of_an_earlier_try_leaves_the_retry_alone() {
    for (is_cleanup, confirm) in [(true, false), (false, true)] {
        let mut driver = child();
        let (straggler, retry) = straggler_and_retry(&mut driver, "order");
        driver.ask(1, TransactRequest { is_cleanup, confirm, ..aborting(&straggler) });
        assert_eq!(driver.ask(1, last(&retry)).state(), State::Committed);
    }
}

/// One try of two branches. A distant writer sends a commit just before the first step. That commit reaches the store after
/// `late`, and at the latest between the branches.
fn try_beside_commit_in_flight(
    [reader, writer]: &mut [Driver; 2],
    has_names: bool,
    late: Duration,
) -> TransactResponse {
    let name = |name: &'static str| if has_names { name } else { "" };
    writer.elapsed = reader.elapsed;
    let write = writer.send(1, alone(put(["orders", "total"])));
    while !writer.in_flight.iter().any(|(_, it)| matches!(it, StoreRequest::Commit(..))) {
        writer.round();
    }
    reader.elapsed = writer.elapsed + Duration::from_millis(1);
    let arrives_at = reader.elapsed + late;
    let tokens = token_of(reader.ask(1, first("report", name("begin"), put(["report"]))));
    let counting = reader.send(1, sealing(name("count"), resuming(&tokens, get(["orders"]))));
    while !reader.responses.contains_key(&counting) && reader.elapsed < arrives_at {
        reader.round();
    }
    assert_eq!(writer.response(write).error, None);
    let counted = token_of(reader.response(counting));
    let summed = token_of(reader.ask(1, sealing(name("sum"), resuming(&tokens, get(["total"])))));
    reader.ask(1, last(&[counted, summed].concat()))
}

#[test]
fn branches_agree_within_three_tries_beside_commits_in_flight() {
    for has_names in [true, false] {
        for (late_ms, tries) in [(30, 2), (1_900, 3)] {
            let reader = child();
            let writer = reader.beside();
            let mut nodes = [reader, writer];
            nodes[1].ask(1, alone(put(["orders", "total"])));
            nodes[0].elapsed = nodes[1].elapsed + Duration::from_secs(1);
            let late = Duration::from_millis(late_ms);
            for number in 1..tries {
                let failure =
                    try_beside_commit_in_flight(&mut nodes, has_names, late).error.unwrap();
                assert_eq!(failure.reason, "fractured");
                let has_moment = number > 1 || !has_names;
                assert_eq!(failure.detail.contains("on its way to the store"), has_moment);
                assert!(!failure.detail.contains("a client of its own"), "{}", failure.detail);
            }
            let joined = try_beside_commit_in_flight(&mut nodes, has_names, late);
            assert_eq!(joined.error, None, "{has_names} {late_ms}");
        }
    }
}

/// Asks one node, and lets another one find the commits of that request in the log.
fn ask_and_tell(
    asked: &mut Driver,
    told: &mut Driver,
    request: TransactRequest,
) -> TransactResponse {
    let call = asked.send(1, request);
    let mut commits = Vec::new();
    while !asked.responses.contains_key(&call) {
        commits.extend(asked.in_flight.iter().filter_map(|(_, request)| match request {
            StoreRequest::Commit(batch, _) => Some(batch.commit.clone()),
            _ => None,
        }));
        asked.round();
    }
    told.event(Event::CommitsInLog(commits));
    let response = asked.response(call);
    assert_eq!(response.error, None);
    response
}

#[test]
fn a_branch_reads_what_its_first_function_could_although_that_clock_is_far_behind() {
    let mut right = Driver::with(true, Default::default());
    right.scans_log = true;
    let mut behind = right.beside();
    ask_and_tell(&mut right, &mut behind, alone(put(["total"])));
    right.ahead = Duration::from_secs(120);
    let newest = ask_and_tell(&mut right, &mut behind, alone(put(["total"]))).timestamp_ns;
    let version_in = |response: TransactResponse| response.results[0].entries[0].timestamp_ns;
    assert_eq!(version_in(behind.ask(1, alone(get(["total"])))), newest);

    let token = token_of(ask_and_tell(&mut behind, &mut right, first("sum", "", get(["other"]))));
    let role = v1::Function { name: "left".into(), has_siblings: true, ..Default::default() };
    let branch = TransactRequest { function: Some(role), ..resuming(&token, get(["total"])) };
    assert_eq!(version_in(ask_and_tell(&mut right, &mut behind, branch)), newest);
}

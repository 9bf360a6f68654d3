//! What chains cost, and what their neighbours, their store and time can do to them.

use std::sync::Arc;
use std::time::Duration;

use aft_api::v1::transact_request::End;
use aft_api::v1::{self, Isolation, State, TransactRequest, TransactResponse, step::Step};
use aft_door::{Caller, Rights};

use crate::additions::{reason, value};
use crate::driver::{Driver, alone, begin, commit, get, put};

fn sealing(name: &str, request: TransactRequest) -> TransactRequest {
    let function = Some(v1::Function { name: name.into(), ..Default::default() });
    TransactRequest {
        function,
        end: Some(End::HandOn(v1::Mark {})),
        seal: Some(v1::Seal::default()),
        ..request
    }
}

fn first(id: &str, name: &str, step: Step) -> TransactRequest {
    let once = Some(v1::Once { id: id.into(), ..Default::default() });
    sealing(name, TransactRequest { once, ..begin(Isolation::ReadAtomic, step) })
}

fn resuming(tokens: &[String], step: Step) -> TransactRequest {
    let resume = Some(v1::Resume { tokens: tokens.to_vec(), ..Default::default() });
    TransactRequest { resume, ..alone(step) }
}

fn last(tokens: &[String]) -> TransactRequest {
    TransactRequest {
        end: Some(End::Commit(v1::Commit::default())),
        ..resuming(tokens, put(["done"]))
    }
}

fn token_of(response: TransactResponse) -> [String; 1] {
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
fn an_old_hand_over_keeps_only_its_own_retry_on_the_node() {
    for id in ["report", ""] {
        let mut driver = Driver::new();
        let sealed = driver.ask(1, first(id, "", put(["report"])));
        assert_eq!(reason(&driver.ask(2, commit(&sealed, put(["more"])))), "sealed");
        token_of(driver.ask(1, first("order", "", put(["order"]))));
        token_of(driver.ask(1, first("", "", put(["order"]))));
        let retry = driver.ask(1, first(id, "", put(["report"])));
        assert_eq!((&*retry.next_token, &*retry.warnings[0].reason), ("", "no_token"));
        assert_eq!(driver.ask(2, commit(&retry, put(["more"]))).state(), State::Committed);
        token_of(driver.ask(1, first("", "", put(["report"]))));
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

//! Transactions that name no isolation level.

use aft_api::ErrorCode;
use aft_api::v1::step::Step;
use aft_api::v1::transact_request::End;
use aft_api::v1::{self, Isolation, State, TransactRequest, TransactResponse};
use aft_door::Config;

use crate::driver::{Driver, alone, begin, commit, get, put};

const FUTURE: &str = "01234567-89ab-8af7-89ab-0123456789ab";

fn unnamed(step: Step) -> TransactRequest {
    TransactRequest { begin: Some(v1::Begin::default()), ..alone(step) }
}

fn step_in(begun: &TransactResponse, step: Step) -> TransactRequest {
    TransactRequest { attempt: begun.attempt.clone(), ..alone(step) }
}

fn scan(prefix: &str) -> Step {
    Step::Scan(v1::Scan { prefix: prefix.to_owned(), ..v1::Scan::default() })
}

fn add(key: &str) -> Step {
    Step::Add(v1::Add { key: key.to_owned(), amount: "1".to_owned(), ..v1::Add::default() })
}

fn code(response: &TransactResponse) -> Option<ErrorCode> {
    response.error.as_ref().map(v1::Failure::error_code)
}

/// The error of the commit of `last`, after a rival has written the key `read`.
fn after_rival(mut driver: Driver, first: TransactRequest, last: Step) -> Option<ErrorCode> {
    let begun = driver.ask(1, first);
    assert_eq!(driver.ask(2, alone(put(["read"]))).state(), State::Committed);
    code(&driver.ask(1, commit(&begun, last)))
}

#[test]
fn each_kind_of_write_makes_the_commit_check_each_kind_of_read() {
    let emit = Step::Emit(v1::Emit { topic: "orders".to_owned(), ..v1::Emit::default() });
    let deletion = v1::Change { key: "other".into(), deletes: true, ..v1::Change::default() };
    let delete = Step::Put(v1::Put { changes: vec![deletion] });
    for write in [put(["read"]), put(["other"]), delete, add("other"), emit] {
        for read in [get(["read"]), scan("re")] {
            let error = after_rival(Driver::new(), unnamed(read.clone()), write.clone());
            assert_eq!(error, Some(ErrorCode::Conflict), "{read:?} and {write:?}");
        }
    }
}

#[test]
fn a_transaction_that_only_reads_meets_no_conflict() {
    assert_eq!(after_rival(Driver::new(), unnamed(get(["read"])), get(["other"])), None);
}

#[test]
fn a_stored_result_and_a_future_are_no_writes() {
    let once = v1::Once { id: "report".into(), operation: "f".into(), ..v1::Once::default() };
    let first = TransactRequest { once: Some(once), ..unnamed(get(["read"])) };
    assert_eq!(after_rival(Driver::new(), first, put([FUTURE])), None);
}

#[test]
fn a_level_that_one_request_names_holds_for_all() {
    let first = begin(Isolation::ReadAtomic, get(["read"]));
    assert_eq!(after_rival(Driver::new(), first, put(["read"])), None);
    let first = begin(Isolation::UpdateAtomic, get(["read"]));
    assert_eq!(after_rival(Driver::new(), first, put(["other"])), None);

    let mut driver = Driver::new();
    let begun = driver.ask(1, unnamed(get(["read"])));
    driver.ask(2, alone(put(["read"])));
    let isolation = Some(Isolation::ReadAtomic.into());
    let last = TransactRequest { isolation, ..commit(&begun, put(["read"])) };
    assert_eq!(code(&driver.ask(1, last)), None);
}

#[test]
fn a_token_tells_whether_a_level_was_named() {
    let read = || get(["read"]);
    let conflict = Some(ErrorCode::Conflict);
    for (first, error) in
        [(unnamed(read()), conflict), (begin(Isolation::ReadAtomic, read()), None)]
    {
        let mut driver = Driver::new();
        let end = Some(End::HandOn(v1::Mark {}));
        let seal = Some(v1::Seal::default());
        let tokens = vec![driver.ask(1, TransactRequest { end, seal, ..first }).next_token];
        driver.ask(2, alone(put(["read"])));
        let resume = Some(v1::Resume { tokens, ..v1::Resume::default() });
        let end = Some(End::Commit(v1::Commit::default()));
        let last = TransactRequest { resume, end, ..alone(put(["other"])) };
        assert_eq!(code(&driver.ask(1, last)), error);
    }
}

#[test]
fn a_polled_key_is_checked_at_the_value_that_was_found() {
    for (changes_again, error) in [(false, None), (true, Some(ErrorCode::Conflict))] {
        let mut driver = Driver::new();
        let begun = driver.ask(1, unnamed(get(["flag"])));
        driver.ask(2, alone(put(["flag"])));
        let found = driver.ask(1, step_in(&begun, get(["flag"])));
        assert!(found.results[0].entries[0].value.is_some());
        if changes_again {
            driver.ask(2, alone(put(["flag"])));
        }
        assert_eq!(code(&driver.ask(1, commit(&begun, put(["other"])))), error);
    }
}

#[test]
fn a_key_that_a_scan_has_missed_is_not_polled() {
    let mut driver = Driver::new();
    let begun = driver.ask(1, unnamed(scan("re")));
    driver.ask(2, alone(put(["read"])));
    driver.ask(1, step_in(&begun, get(["read"])));
    assert_eq!(code(&driver.ask(1, commit(&begun, put(["other"])))), Some(ErrorCode::Conflict));
}

#[test]
fn a_store_that_cannot_check_a_scan_refuses_it_only_beside_a_write() {
    let mut driver = Driver::with_claims();
    driver.scans_log = true;
    driver.scan_log();
    let begun = driver.ask(1, unnamed(scan("k/")));
    assert_eq!(code(&driver.ask(1, commit(&begun, get(["other"])))), None);

    let begun = driver.ask(1, unnamed(scan("k/")));
    let refusal = driver.ask(1, commit(&begun, put(["other"]))).error.unwrap();
    assert_eq!(refusal.error_code(), ErrorCode::Unsupported);
    assert!(refusal.detail.contains("update-atomic"), "{}", refusal.detail);
}

#[test]
fn the_operator_can_choose_another_default() {
    let with =
        |default_isolation| Driver::with(false, Config { default_isolation, ..Config::default() });
    let first = || unnamed(get(["read"]));
    assert_eq!(after_rival(with(aft_node::Isolation::ReadAtomic), first(), put(["read"])), None);
    let strict = || with(aft_node::Isolation::Serializable);
    assert_eq!(after_rival(strict(), first(), get(["other"])), Some(ErrorCode::Conflict));
    let named = begin(Isolation::ReadAtomic, get(["read"]));
    assert_eq!(after_rival(strict(), named, put(["read"])), None);
}

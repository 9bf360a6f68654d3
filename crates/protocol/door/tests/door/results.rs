//! Replays on a node whose settings differ from those of the node that has stored the result.

use std::time::Duration;

use aft_api::v1::transact_request::End;
use aft_api::v1::{Commit, Isolation, Once, ResultFormat, StoredResult, TransactRequest};
use aft_core::Timestamp;
use aft_storage::{Share, Sweep};
use futures_util::FutureExt;

use crate::driver::{Driver, alone, begin, commit, put};

/// The retry window of the node that stores the result. With it, a result stays for four hours.
const WINDOW: Duration = Duration::from_hours(2);
const LONG: Duration = Duration::from_hours(48);

fn work() -> TransactRequest {
    let once = Some(Once { id: "order".into(), ..Once::default() });
    TransactRequest { once, ..begin(Isolation::ReadAtomic, put(["k"])) }
}

/// A node that has run a function under an id, which has returned a value of this format.
fn after_run(format: ResultFormat) -> (Driver, Timestamp) {
    let mut driver = Driver::among_strangers();
    let begun = driver.ask(1, work());
    let value = if format == ResultFormat::None { "" } else { "41" }.into();
    let result = Some(StoredResult { format: format.into(), value, ..StoredResult::default() });
    let end = Some(End::Commit(Commit { result, ..Commit::default() }));
    let committed = driver.ask(1, TransactRequest { end, ..commit(&begun, put(["k"])) });
    (driver, Timestamp(committed.timestamp_ns))
}

/// Deletes what has expired or was overwritten by then, but no outcome.
fn sweep(driver: &Driver, committed: Timestamp, later: Duration) {
    let before = Timestamp(committed.0 + later.as_nanos() as u64);
    let sweep = Sweep {
        superseded_before: before,
        ended_before: before,
        outcomes_before: Timestamp(0),
        late_before: Timestamp(0),
        orphans_before: Timestamp(0),
        share: Share::ALL,
        entries_max: 1_000,
    };
    let swept = driver.store.sweep(&sweep).now_or_never().expect("memory answers at once");
    assert!(swept.is_ok(), "{swept:?}");
}

fn replay(mut driver: Driver, later: Duration) -> ResultFormat {
    driver.ahead = later;
    driver.scans_log = true;
    let response = driver.ask(1, work());
    assert!(response.replayed, "{response:?}");
    response.result.expect("a replay has a result").format()
}

#[test]
fn an_expired_result_is_gone_also_when_its_whole_commit_has_been_collected() {
    let later = Duration::from_hours(5);
    let (mut first, committed) = after_run(ResultFormat::Json);
    first.ask(1, alone(put(["k"])));
    sweep(&first, committed, later);
    assert_eq!(replay(first.beside_with(WINDOW, LONG), later), ResultFormat::Gone);
}

#[test]
fn a_function_that_returned_nothing_has_not_lost_its_result() {
    for (is_overwritten, hours) in [(true, 3), (false, 3), (false, 5)] {
        let later = Duration::from_hours(hours);
        let (mut first, committed) = after_run(ResultFormat::None);
        if is_overwritten {
            first.ask(1, alone(put(["k"])));
        }
        sweep(&first, committed, later);
        assert_eq!(replay(first.beside_with(WINDOW, LONG), later), ResultFormat::None);
    }
}

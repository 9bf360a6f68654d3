//! When handled messages are deleted.

use aft_api::reserved::MESSAGES;
use aft_api::v1::{self, TransactRequest, step::Step};
use aft_core::Key;
use aft_door::Config;
use futures_util::FutureExt;

use crate::driver::{Driver, alone};

fn stored_messages(driver: &mut Driver) -> Vec<String> {
    let scan = Step::Scan(v1::Scan { prefix: MESSAGES.into(), ..v1::Scan::default() });
    let response = driver.ask(1, TransactRequest { reserved: true, ..alone(scan) });
    response.results[0].entries.iter().map(|entry| entry.key.clone()).collect()
}

/// Emits a message and acknowledges it. Returns the stored messages.
fn handle_a_message(driver: &mut Driver) -> Vec<String> {
    driver.ask(
        1,
        alone(Step::Emit(v1::Emit {
            topic: "mail".into(),
            payload: "hello".into(),
            ..Default::default()
        })),
    );
    let stored = stored_messages(driver);
    let acknowledge = vec![stored[0].rsplit('/').next().expect("an id").to_owned()];
    let (topic, group) = ("mail".into(), "mailers".into());
    let receive = v1::Receive { topic, group, acknowledge, ..v1::Receive::default() };
    assert_eq!(driver.ask(1, alone(Step::Receive(receive))).error, None);
    stored
}

fn tidy(driver: &mut Driver) {
    for _ in 0..3 {
        driver.scan_log();
        (0..100).for_each(|_| driver.round());
    }
}

/// Another node may have confirmed a group that this node has not heard of.
#[test]
fn a_handled_message_stays_until_the_log_has_shown_all_groups() {
    let mut driver = Driver::with(true, Config::default());
    let stored = handle_a_message(&mut driver);
    (0..3_000).for_each(|_| driver.round());
    assert_eq!(stored_messages(&mut driver), stored);
    tidy(&mut driver);
    assert_eq!(stored_messages(&mut driver), [""; 0]);
}

#[test]
fn a_message_is_not_deleted_on_a_server_that_has_lost_its_acknowledgement() {
    let mut driver = Driver::with(true, Config::default());
    let message = Key::parse(&handle_a_message(&mut driver)[0]).unwrap();
    let commits = driver.commits;
    let is_deleting = (0..100).any(|_| {
        driver.scan_log();
        driver.round();
        driver.commits > commits
    });
    assert!(is_deleting);
    let server = driver.lose_store_unnoticed();
    tidy(&mut driver);
    assert_eq!(server.latest_versions(&[message]).now_or_never(), Some(Ok(vec![None])));
}

//! When handled messages are deleted.

use aft_api::reserved::MESSAGES;
use aft_api::v1::{self, TransactRequest, step::Step};
use aft_door::Config;

use crate::driver::{Driver, alone};

fn stored_messages(driver: &mut Driver) -> Vec<String> {
    let scan = Step::Scan(v1::Scan { prefix: MESSAGES.into(), ..v1::Scan::default() });
    let response = driver.ask(1, TransactRequest { reserved: true, ..alone(scan) });
    response.results[0].entries.iter().map(|entry| entry.key.clone()).collect()
}

/// Another node may have confirmed a group that this node has not heard of.
#[test]
fn a_handled_message_stays_until_the_log_has_shown_all_groups() {
    let mut driver = Driver::with(true, Config::default());
    driver.ask(
        1,
        alone(Step::Emit(v1::Emit {
            topic: "mail".into(),
            payload: "hello".into(),
            ..Default::default()
        })),
    );
    let stored = stored_messages(&mut driver);
    let acknowledge = vec![stored[0].rsplit('/').next().unwrap().to_owned()];
    let (topic, group) = ("mail".into(), "mailers".into());
    let receive = v1::Receive { topic, group, acknowledge, ..v1::Receive::default() };
    assert_eq!(driver.ask(1, alone(Step::Receive(receive))).error, None);

    (0..3_000).for_each(|_| driver.round());
    assert_eq!(stored_messages(&mut driver), stored);
    for _ in 0..3 {
        driver.scan_log();
        (0..100).for_each(|_| driver.round());
    }
    assert_eq!(stored_messages(&mut driver), [""; 0]);
}

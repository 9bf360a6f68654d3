//! Receipts, pools and time-outs of the queue, and what its listings show to a token.

use std::sync::Arc;
use std::time::Duration;

use aft_api::reserved::{ACKNOWLEDGED, MESSAGES};
use aft_api::v1::{self, QueuedMessage, TransactRequest, TransactResponse, step::Step};
use aft_door::{Caller, Config, Rights};
use aft_node::StoreRequest;

use crate::driver::{Driver, alone, get};
use crate::queue::{
    GROUP, TOPIC, ack, consumer, declare, drain, emit, failed, handled, message, next, pass,
    shared, status, take, text,
};

fn refusal(driver: &mut Driver, step: Step) -> String {
    driver.ask(1, alone(step)).error.expect("a refusal").reason
}

fn pool(held: &[&QueuedMessage]) -> v1::Consume {
    let holding = held.iter().map(|one| one.receipt.clone()).collect();
    v1::Consume { held_max: 2, holding, ..consumer("pool") }
}

fn by_receipt(consume: v1::Consume) -> Step {
    Step::Consume(v1::Consume { consumer: String::new(), limit: 0, ..consume })
}

#[test]
fn an_outdated_receipt_acknowledges_no_message_that_nobody_holds() {
    let driver = &mut Driver::new();
    declare(driver, shared());
    emit(driver, &["a", "b"]);
    let [_, second] = ["one", "two"].map(|name| next(driver, consumer(name)).unwrap());
    pass(driver, 11);
    assert_eq!(text(&next(driver, consumer("three")).unwrap()), "a");
    assert_eq!(refusal(driver, ack(&second)), "message_lost");
    let late = take(driver, Step::Consume(v1::Consume { limit: 0, ..handled("two", &second) }));
    assert_eq!(
        (late.lost, drain(driver, "four")),
        (vec![second.receipt.clone()], vec!["b".into()])
    );
    assert_eq!(refusal(driver, ack(&second)), "message_lost");
}

#[test]
fn each_node_knows_that_a_loop_has_acknowledged_a_message() {
    let one = &mut Driver::ephemeral();
    let other = &mut one.beside();
    one.scan_log();
    other.scan_log();
    emit(one, &["a"]);
    let held = next(one, consumer("loop")).unwrap();
    next(one, v1::Consume { limit: 0, closes: true, ..handled("loop", &held) });
    assert_eq!(refusal(other, ack(&held)), "message_acknowledged");
    assert_eq!(refusal(other, by_receipt(failed("", &held))), "message_acknowledged");
}

#[test]
fn a_full_pool_gets_its_next_message_when_a_transaction_acknowledges_one() {
    let driver = &mut Driver::new();
    emit(driver, &["a", "b", "c"]);
    let held = take(driver, Step::Consume(v1::Consume { limit: 5, ..pool(&[]) })).messages;
    let [first, second] = &held[..] else { panic!("{held:?}") };
    assert!(take(driver, Step::Consume(pool(&[first, second]))).is_held_up);
    let waiting = v1::Consume { wait_ms: 60_000, ..pool(&[first, second]) };
    let call = driver.send(2, alone(Step::Consume(waiting)));
    (0..50).for_each(|_| driver.round());
    take(driver, ack(second));
    let result = driver.response(call).results.remove(0);
    assert_eq!((text(&result.messages[0]), &result.ended), ("c", &vec![second.receipt.clone()]));
    assert!(!take(driver, Step::Consume(pool(&[first, &result.messages[0]]))).is_held_up);
}

#[test]
fn a_closed_pool_keeps_its_messages_and_ends_with_the_last_one() {
    let driver = &mut Driver::new();
    emit(driver, &["a", "unseen"]);
    let held = take(driver, Step::Consume(v1::Consume { limit: 2, ..pool(&[]) })).messages;
    next(driver, v1::Consume { limit: 0, closes: true, ..pool(&[&held[0]]) });
    assert_eq!((next(driver, consumer("other")), status(driver).held), (None, 1));
    take(driver, ack(&held[0]));
    let unseen = next(driver, consumer("other")).unwrap();
    assert_eq!((text(&unseen), unseen.deliveries), ("unseen", 1));
}

#[test]
fn a_failed_message_comes_after_its_own_delay() {
    let driver = &mut Driver::new();
    emit(driver, &["a"]);
    let held = next(driver, consumer("one")).unwrap();
    let failure = v1::Consume { delay_ms: Some(8_000), ..failed("", &held) };
    (0..2).for_each(|_| drop(take(driver, by_receipt(failure.clone()))));
    let again = next(driver, v1::Consume { wait_ms: 15_000, ..handled("one", &held) }).unwrap();
    assert_eq!((again.deliveries, driver.elapsed.as_secs()), (2, 8));
}

#[test]
fn renewals_do_not_keep_the_message_of_a_job_that_hangs() {
    let driver = &mut Driver::new();
    emit(driver, &["a"]);
    let slow = v1::Consume { job_timeout_ms: 15_000, ..consumer("slow") };
    let holding = vec![next(driver, slow.clone()).unwrap().receipt];
    for count in [None, None, Some(2)] {
        pass(driver, 6);
        next(driver, v1::Consume { limit: 0, holding: holding.clone(), ..slow.clone() });
        assert_eq!(next(driver, consumer("standby")).map(|one| one.deliveries), count);
    }
}

/// Such a key would outlive the transaction if a failover lost only that one.
#[test]
fn the_report_after_a_transaction_writes_no_acknowledgement_of_its_own() {
    let driver = &mut Driver::with_claims();
    driver.scan_log();
    declare(driver, v1::Declare { group: "absent".into(), ..Default::default() });
    emit(driver, &["a"]);
    let held = next(driver, consumer("one")).unwrap();
    take(driver, ack(&held));
    let version = |driver: &mut Driver| {
        let key = format!("{ACKNOWLEDGED}{TOPIC}/{}/{GROUP}", held.id);
        let read = driver.ask(1, TransactRequest { reserved: true, ..alone(get([key])) });
        read.results[0].entries[0].timestamp_ns
    };
    let before = version(driver);
    next(driver, handled("one", &held));
    assert_eq!(version(driver), before);
}

#[test]
fn on_a_store_with_claims_the_deletion_of_a_message_guards_its_acknowledgement() {
    let driver = &mut Driver::with_claims();
    driver.scan_log();
    emit(driver, &["a"]);
    let held = next(driver, consumer("one")).unwrap();
    driver.send(1, alone(Step::Consume(handled("one", &held))));
    let deletion = (0..3_000).find_map(|_| {
        driver.scan_log();
        driver.round();
        driver.in_flight.iter().find_map(|(_, request)| match request {
            StoreRequest::Commit(batch, _) => {
                let deletes =
                    batch.commit.keys.iter().any(|one| one.key.as_str().starts_with(MESSAGES));
                deletes.then(|| batch.guards.clone())
            }
            _ => None,
        })
    });
    let guards = deletion.unwrap().expect("guards");
    assert!(
        guards
            .keys
            .iter()
            .any(|(key, read)| key.as_str().starts_with(ACKNOWLEDGED) && read.is_some())
    );
}

#[test]
fn a_handled_message_stays_while_one_server_could_lose_its_acknowledgement() {
    let config = Config { partial_loss_within: Duration::from_secs(60), ..Config::default() };
    let driver = &mut Driver::with(true, config);
    declare(driver, shared());
    driver.scans_log = true;
    let id = take(driver, Step::Emit(message("a"))).message_id;
    let held = next(driver, consumer("one")).unwrap();
    next(driver, handled("one", &held));
    let is_stored = |driver: &mut Driver| {
        pass(driver, 1);
        for _ in 0..10 {
            driver.scan_log();
            driver.round();
        }
        let read =
            TransactRequest { reserved: true, ..alone(get([format!("{MESSAGES}{TOPIC}/{id}")])) };
        driver.ask(1, read).results[0].entries[0].value.is_some()
    };
    assert!((0..100).any(|_| !is_stored(driver)));
    assert!(driver.elapsed > Duration::from_secs(60));
}

pub fn ask_with(driver: &mut Driver, prefixes: &[&str], step: Step) -> TransactResponse {
    let prefixes = prefixes.iter().map(|prefix| (*prefix).to_owned()).collect();
    let rights = Some(Arc::new(Rights { prefixes, ..Rights::all() }));
    let call = driver.send_as(Caller { rights, ..Caller::default() }, alone(step));
    driver.response(call)
}

/// The topics of all pages. No page may name a foreign topic.
fn listed(driver: &mut Driver, prefixes: &[&str], without_group: bool) -> Vec<String> {
    let mut step = v1::Groups { without_group, ..Default::default() };
    let mut topics = Vec::new();
    loop {
        let page = ask_with(driver, prefixes, Step::Groups(step.clone())).results.remove(0);
        assert!(!format!("{page:?}").contains("foreign"), "{page:?}");
        topics.extend(page.groups.into_iter().map(|status| status.topic));
        if page.next.is_empty() {
            topics.sort();
            return topics;
        }
        step.start_after = page.next;
    }
}

#[test]
fn no_listing_and_no_error_names_a_foreign_topic() {
    let driver = &mut Driver::new();
    let own: Vec<_> = (0..130).map(|number| format!("own-{number:03}")).collect();
    let foreign = (0..130).map(|number| format!("foreign-{number}"));
    for topic in foreign.chain(own.clone()).chain([TOPIC.into(), "orders-foreign".into()]) {
        take(driver, Step::Emit(v1::Emit { topic: format!("{topic}x"), ..message("") }));
        let (group, dead_letter_topic) = (GROUP.into(), "foreign".into());
        let declare = v1::Declare {
            topic,
            group,
            dead_letter_topic,
            deliveries_max: 1,
            ..Default::default()
        };
        take(driver, Step::Declare(declare));
    }
    let prefixes = [
        "_aft.messages/own",
        "_aft.messages/own-1",
        "_aft.messages/orders/",
        "_aft.messages/foreign-1.",
    ];
    assert_eq!(listed(driver, &prefixes, false), [&[TOPIC.to_owned()], &own[..]].concat());
    assert_eq!(
        listed(driver, &prefixes, true),
        Vec::from_iter(own.iter().map(|one| format!("{one}x")))
    );
    let (topic, group) = (TOPIC.to_owned(), GROUP.to_owned());
    let peek = v1::Peek {
        topic: topic.clone(),
        group: group.clone(),
        dead_letters: true,
        ..Default::default()
    };
    for step in
        [Step::Peek(peek), Step::Redrive(v1::Redrive { topic, group, ..Default::default() })]
    {
        let failure = ask_with(driver, &prefixes, step).error.unwrap();
        assert!(failure.code == "FORBIDDEN" && !format!("{failure:?}").contains("foreign"));
    }
}

#[test]
fn a_topic_without_a_group_is_listed_unless_it_has_only_dead_letters() {
    let driver = &mut Driver::new();
    declare(
        driver,
        v1::Declare { deliveries_max: 1, dead_letter_topic: "dead".into(), ..shared() },
    );
    emit(driver, &["a", "b"]);
    let held = next(driver, consumer("one")).unwrap();
    next(driver, failed("one", &held));
    for delay_ms in [0, 0, 60_000] {
        take(driver, Step::Emit(v1::Emit { topic: "ordres".into(), delay_ms, ..message("") }));
    }
    let topics =
        take(driver, Step::Groups(v1::Groups { without_group: true, ..Default::default() })).groups;
    let counts: Vec<_> =
        topics.iter().map(|one| (one.topic.as_str(), one.backlog, one.delayed)).collect();
    assert_eq!(counts, [("ordres", 2, 1)]);
}

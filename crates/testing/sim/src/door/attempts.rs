//! A try that takes several requests: a beginning, steps, maybe a hand-over to another node, and an end.

use std::cell::RefCell;
use std::rc::Rc;

use aft_api::ErrorCode;
use aft_api::v1::transact_request::End;
use aft_api::v1::{Commit, Mark, State, TransactRequest};

use super::record::{COUNTER, Change, Exchange};
use super::requests::{add, get, steps_of, with_steps};
use super::writers::Delivery;

/// Runs one attempt at a work. Returns the last exchange.
pub(super) async fn attempt(delivery: &mut Delivery) -> Exchange {
    let (line, number) = (delivery.line.clone(), delivery.new_try());
    let read = line.chance(30).then(|| get([COUNTER.to_owned()]));
    let (begin, once) = (Some(delivery.begin()), Some(delivery.once.clone()));
    let begun = delivery.send(number, TransactRequest { begin, once, ..with_steps(read) }).await;
    let Some(running) = begun.success().filter(|one| one.state() == State::Running) else {
        return begun;
    };
    if delivery.once.id.is_empty() {
        delivery.once.id.clone_from(&running.id);
        line.record(|record| record.works[delivery.work].once.id.clone_from(&running.id));
    }
    let change = line.record(|record| record.tries[number].change);
    if matches!(change, Change::Add { .. })
        && line.chance(50)
        && !add_at_once(delivery, &running.attempt).await
    {
        let (attempt, end) = (running.attempt.clone(), Some(End::Abort(Mark {})));
        return delivery.send(number, TransactRequest { attempt, end, ..with_steps([]) }).await;
    }
    let mut steps = steps_of(number, change);
    let later = steps.split_off(line.rng().usize(..=steps.len()));
    let (attempt, hands_on) = (running.attempt.clone(), line.chance(40));
    let mut last = TransactRequest { attempt: attempt.clone(), ..with_steps(later) };
    let mut nodes = Vec::new();
    if hands_on || !steps.is_empty() {
        let end = hands_on.then_some(End::HandOn(Mark {}));
        let request = TransactRequest { attempt, end, ..with_steps(steps) };
        let stepped = take_steps(delivery, number, request).await;
        let Some(response) = stepped.success() else { return stepped };
        if hands_on {
            last.from_node = response.node.clone();
            // The level travels with the transaction, so a client need not repeat it.
            last.isolation = line.chance(50).then_some(response.isolation);
            delivery.site = line.any_site();
            if line.chance(40) {
                // The commit goes to the first node, which merges the other one's branch or forwards the commit.
                let there = take_steps(delivery, number, last).await;
                let Some(response) = there.success() else { return there };
                nodes.extend(line.chance(50).then(|| response.node.clone()));
                let attempt = running.attempt.clone();
                let isolation = Some(response.isolation);
                last = TransactRequest { attempt, isolation, ..TransactRequest::default() };
                delivery.site = begun.site;
            }
        }
    }
    // Some pauses are longer than an attempt may be idle.
    line.pause(if line.chance(10) { 0..3_000 } else { 0..30 }).await;
    if line.chance(12) {
        let end = Some(End::Abort(Mark {}));
        return delivery.send(number, TransactRequest { end, ..last }).await;
    }
    last.once = line.chance(70).then(|| delivery.once.clone());
    commit(delivery, number, last, &nodes).await
}

/// Sends several adds of one attempt at the same time. Their sum is 0, so the counter shows it if one of them is lost. Returns
/// whether all have succeeded.
async fn add_at_once(delivery: &Delivery, attempt: &str) -> bool {
    const AMOUNTS: [&str; 3] = ["3", "4", "-7"];
    let (line, site) = (&delivery.line, delivery.site);
    let successes = Rc::new(RefCell::new(Vec::new()));
    for amount in AMOUNTS {
        let request = TransactRequest { attempt: attempt.to_owned(), ..with_steps([add(amount)]) };
        let (sender, successes) = (line.clone(), successes.clone());
        line.spawn(async move {
            let exchange = sender.ask(site, request).await;
            successes.borrow_mut().push(exchange.success().is_some());
        });
    }
    while successes.borrow().len() < AMOUNTS.len() {
        line.pause(1..20).await;
    }
    let has_succeeded = !successes.borrow().contains(&false);
    line.record(|record| record.concurrent_steps += usize::from(has_succeeded));
    has_succeeded
}

/// Sends steps, and sends them again if the reply says that none of them was taken.
async fn take_steps(delivery: &Delivery, number: usize, request: TransactRequest) -> Exchange {
    loop {
        let exchange = delivery.send(number, request.clone()).await;
        if !goes_on_after_failure(&exchange) || delivery.is_late() {
            return exchange;
        }
        delivery.line.pause(0..500).await;
    }
}

fn goes_on_after_failure(exchange: &Exchange) -> bool {
    exchange.state() == State::Running && exchange.code().is_some_and(ErrorCode::is_retryable)
}

/// Sends the commit until its outcome is known. Some clients send it once more, as if they had lost the reply.
async fn commit(
    delivery: &Delivery,
    number: usize,
    request: TransactRequest,
    nodes: &[String],
) -> Exchange {
    let line = &delivery.line;
    let mut is_repeated = false;
    loop {
        let end = Some(End::Commit(Commit {
            nodes: nodes.to_vec(),
            is_repeated,
            ..delivery.commit(number)
        }));
        let exchange = delivery.send(number, TransactRequest { end, ..request.clone() }).await;
        let is_open = exchange.state() == State::Unknown || goes_on_after_failure(&exchange);
        let repeats = if is_open { line.chance(80) } else { line.chance(25) };
        let is_lost = !is_open && exchange.state() != State::Committed;
        if !repeats || is_lost || delivery.is_late() {
            return exchange;
        }
        is_repeated = true;
        line.pause(if line.chance(50) { 0..5 } else { 0..1_500 }).await;
    }
}

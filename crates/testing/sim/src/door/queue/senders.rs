//! Clients that emit messages, with keys and delays, and cancel some of them.

use std::time::Duration;

use aft_api::v1::step::Step;
use aft_api::v1::transact_request::End;
use aft_api::v1::{Begin, Cancel, Commit, Emit, Mark, Once, State, TransactRequest};

use super::record::{FAR, Fate, Message, order_key};
use super::{TOPIC, reads};
use crate::door::line::Line;
use crate::door::record::Exchange;
use crate::door::requests::{put, with_steps};
use crate::world::EPOCH_NS;

const MESSAGES: usize = 6;
pub(super) const BACKLOG: usize = 30;
/// Number of requests for one commit.
const TRIES: usize = 3;

pub(super) async fn send(line: Line) {
    for _ in 0..MESSAGES {
        line.pause(if line.chance(60) { 40..100 } else { 100..2_000 }).await;
        if line.chance(40) {
            reads::write_note(&line).await;
        }
        let (number, emit) = draw(&line);
        let is_delayed = emit.delay_ms + emit.at_ms > 0;
        if line.chance(10) {
            let (begin, end) = (Some(Begin::default()), Some(End::Abort(Mark {})));
            let request = TransactRequest { begin, end, ..with_steps([Step::Emit(emit)]) };
            line.ask(line.any_site(), request).await;
            continue;
        }
        let steps = [Step::Emit(emit), put(order_key(number), number)];
        let (fate, last) = commit(&line, format!("emit {number}"), steps).await;
        note_commit(&line, &[number], fate, last.as_ref());
        line.record(|record| record.queue.note_write(order_key(number), fate));
        if last.is_some() && is_delayed && line.chance(40) {
            line.spawn(cancel(line.clone(), number));
        }
    }
}

/// Commits many messages without key and delay at once.
pub(super) async fn send_backlog(line: &Line) {
    let message = || Message { is_of_backlog: true, ..Message::default() };
    let numbers = [(); BACKLOG].map(|()| add(line, message()));
    let emits = numbers.map(|number| {
        let payload = number.to_string().into();
        Step::Emit(Emit { topic: TOPIC.to_owned(), payload, ..Emit::default() })
    });
    let (fate, last) = commit(line, "backlog".to_owned(), emits).await;
    note_commit(line, &numbers, fate, last.as_ref());
}

/// Adds a message to the record, and returns its number.
fn add(line: &Line, message: Message) -> usize {
    line.record(|record| {
        record.queue.messages.push(message);
        record.queue.messages.len() - 1
    })
}

/// Notes the fate and the ids of the messages in the first steps of a commit.
fn note_commit(line: &Line, numbers: &[usize], fate: Fate, last: Option<&Exchange>) {
    let results = last.and_then(Exchange::success).map_or(&[][..], |response| &response.results);
    for (place, number) in numbers.iter().enumerate() {
        line.record(|record| {
            let message = &mut record.queue.messages[*number];
            message.emit = fate;
            message.id = results.get(place).map(|one| one.message_id.clone()).unwrap_or_default();
        });
    }
}

/// Makes up a message. Returns its number and its step.
pub(super) fn draw(line: &Line) -> (usize, Emit) {
    let key = line.rng().choice(["", "a", "a", "b"]).unwrap_or_default();
    let dice = line.rng().u32(..100);
    let delay = match dice {
        0..5 => Some(FAR),
        5..30 => Some(Duration::from_millis(line.rng().u64(200..4_000))),
        _ => None,
    };
    let due = delay.map(|delay| line.now() + delay);
    let number = add(line, Message { key, due, ..Message::default() });
    let in_ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or_default();
    let (delay_ms, at_ms) = match line.chance(70) {
        true => (delay.map_or(0, in_ms), 0),
        false => (0, due.map_or(0, |due| EPOCH_NS / 1_000_000 + in_ms(due))),
    };
    let payload = number.to_string().into();
    (number, Emit { topic: TOPIC.to_owned(), payload, key: key.to_owned(), delay_ms, at_ms })
}

/// Cancels a message on any node, before or after it is due.
async fn cancel(line: Line, number: usize) {
    // An early cancellation can reach a node before the news of its message.
    line.pause(if line.chance(50) { 0..2 } else { 0..2_500 }).await;
    let message_id = line.record(|record| record.queue.messages[number].id.clone());
    let cancel = Cancel { topic: TOPIC.to_owned(), message_id };
    let (fate, _) = commit(&line, format!("cancel {number}"), [Step::Cancel(cancel)]).await;
    line.record(|record| record.queue.messages[number].cancel = fate);
}

/// Commits steps under an id. Also returns the exchange that has confirmed the commit.
pub(super) async fn commit(
    line: &Line,
    id: String,
    steps: impl IntoIterator<Item = Step>,
) -> (Fate, Option<Exchange>) {
    let request = TransactRequest {
        begin: Some(Begin::default()),
        once: Some(Once { id, ..Once::default() }),
        end: Some(End::Commit(Commit::default())),
        ..with_steps(steps)
    };
    let mut fate = Fate::Asked(line.now());
    for _ in 0..TRIES {
        let exchange = line.ask(line.any_site(), request.clone()).await;
        if exchange.success().is_some_and(|response| response.state() == State::Committed) {
            fate.confirm(line.now());
            return (fate, Some(exchange));
        }
        line.pause(0..400).await;
    }
    (fate, None)
}

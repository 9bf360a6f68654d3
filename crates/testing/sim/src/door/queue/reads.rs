//! Writes beside the messages, and the reads with which a handler looks for them. Each key is written once.

use std::time::Duration;

use super::record::{Reading, Span, order_key};
use super::senders;
use crate::door::line::Line;
use crate::door::requests::{get, put, with_steps};

/// A handler reads this number of the last writes before its message was sent, and as many of the last ones of all.
const RECENT: usize = 3;

/// Commits a new key on any node.
pub(super) async fn write_note(line: &Line) {
    let number = line.record(|record| {
        record.queue.notes += 1;
        record.queue.notes
    });
    let key = format!("note/{number}");
    let (fate, _) = senders::commit(line, key.clone(), [put(key.clone(), number)]).await;
    line.record(|record| record.queue.note_write(key, fate));
}

/// Reads as the handler of a delivery, through the node that has made the delivery.
pub(super) async fn read(line: &Line, site: usize, group: usize, place: usize) {
    let keys = line.record(|record| {
        let queue = &record.queue;
        let number = queue.groups[group].deliveries[place].message?;
        let message = queue.messages.get(number).filter(|message| !message.is_of_backlog)?;
        let last_before = |time: Duration| {
            let writes = queue.writes.iter().rev().filter(move |(_, span)| span.until <= time);
            writes.take(RECENT).map(|(key, _)| key.clone())
        };
        let own = (!message.is_from_sql).then(|| order_key(number));
        let before_message = last_before(message.emit.asked().unwrap_or(Duration::MAX));
        let mut keys: Vec<_> =
            before_message.chain(last_before(Duration::MAX)).chain(own).collect();
        keys.sort();
        keys.dedup();
        Some(keys)
    });
    let Some(keys) = keys.filter(|keys| !keys.is_empty()) else { return };
    let exchange = line.ask(site, with_steps([get(keys)])).await;
    if exchange.success().is_none() {
        return;
    }
    let missing = exchange.entries().filter(|entry| entry.value.is_none());
    let reading = Reading {
        span: Span { from: exchange.sent, until: line.now() },
        missing: missing.map(|entry| entry.key.clone()).collect(),
    };
    line.record(|record| record.queue.groups[group].deliveries[place].reading = Some(reading));
}

//! Sends large replies in parts, so that a slow network does not look like a dead node.
//!
//! A node repeats a request until the reply has arrived, and gives up after a time limit. A reply of many megabytes may need
//! longer than both. With parts:
//!
//! - the asker sees progress, and waits on;
//! - the holder sends the reply once, however often the request is repeated;
//! - at most a window of bytes is on its way, so small messages pass between the parts.
//!
//! A request says that its sender takes parts; older nodes get the whole reply. The asker acknowledges each part. If
//! acknowledgements stay away, the next repetition of the request makes the holder go on after the last acknowledged byte.

use std::collections::BTreeMap;
use std::time::Duration;

use aft_node::Address;
use bytes::Bytes;
use prost::Message;

use super::{BadMessage, MESSAGE_BYTES_MAX, Socket};

/// A larger reply goes in parts.
const WHOLE_BYTES_MAX: usize = 32 << 10;
const PART_BYTES: usize = 128 << 10;
/// The most unacknowledged bytes for one receiver. Beyond it, each reply may still have one part on its way.
const WINDOW_BYTES: usize = 1 << 20;
/// Parts count as lost if their receiver has acknowledged nothing for this time.
const LOST_AFTER: Duration = Duration::from_secs(1);
/// A transfer without progress is forgotten after this time.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// The most transfers in each direction, and the most bytes that these hold together.
const TRANSFERS_MAX: usize = 4_096;
const HELD_BYTES_MAX: usize = MESSAGE_BYTES_MAX + (64 << 20);
/// The first byte of a [`Part`] on the wire. No other message begins with it.
pub(super) const MARK: u8 = 0;

/// The end of a migration request, which is text. Older nodes ignore its further fields.
pub(super) const OFFER_IN_TEXT: &[u8] = b"~p";

/// A field at the end of the other requests. Its number is free in all of them.
#[derive(Message)]
struct Offer {
    #[prost(bool, tag = "1000")]
    takes_parts: bool,
}

/// A part of a reply, or the acknowledgement of parts.
#[derive(Message)]
pub(super) struct Part {
    /// The number of the request.
    #[prost(uint64, tag = "1")]
    number: u64,
    /// The number of the reply's bytes before `data`. In an acknowledgement, the number of bytes that have arrived.
    #[prost(uint64, tag = "2")]
    offset: u64,
    /// The length of the whole reply. 0 in an acknowledgement.
    #[prost(uint64, tag = "3")]
    length: u64,
    /// The address of the node that replies.
    #[prost(string, tag = "4")]
    pub holder: String,
    #[prost(bytes = "bytes", tag = "5")]
    data: Bytes,
}

impl Part {
    /// `None` if the bytes are an ordinary message.
    pub fn parse(bytes: &Bytes) -> Option<Result<Self, BadMessage>> {
        let bad =
            |why| BadMessage::Invalid(format!("a part of a reply that cannot be read: {why}"));
        (bytes.first() == Some(&MARK)).then(|| Self::decode(bytes.slice(1..)).map_err(bad))
    }

    pub fn is_acknowledgement(&self) -> bool {
        self.length == 0
    }

    fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(1 + self.encoded_len());
        bytes.push(MARK);
        // A vector grows, so the encoding cannot fail.
        let _ = self.encode(&mut bytes);
        bytes
    }
}

/// Adds to an encoded request for this socket that its sender takes parts.
pub(super) fn offer(socket: Socket, mut request: Vec<u8>) -> Vec<u8> {
    match socket {
        Socket::MigrationRequests => request.extend(OFFER_IN_TEXT),
        _ => request.extend(Offer { takes_parts: true }.encode_to_vec()),
    }
    request
}

/// Whether the sender of an encoded request takes parts.
pub(super) fn is_offered(socket: Socket, request: &[u8]) -> bool {
    match socket {
        Socket::MigrationRequests => request.ends_with(OFFER_IN_TEXT),
        _ => Offer::decode(request).is_ok_and(|offer| offer.takes_parts),
    }
}

/// Messages for one socket of one receiver.
pub(super) struct Batch {
    pub to: Address,
    pub socket: Socket,
    pub messages: Vec<Vec<u8>>,
}

struct Outgoing {
    to: Address,
    socket: Socket,
    reply: Bytes,
    sent: usize,
    acknowledged: usize,
    /// When the transfer has begun, has begun again, or got its last acknowledgement.
    moved_at: Duration,
}

/// The replies that this node is sending in parts.
pub(super) struct PartSender {
    own_address: String,
    /// By the number of the request.
    transfers: BTreeMap<u64, Outgoing>,
}

impl PartSender {
    pub fn new(own_address: String) -> Self {
        Self { own_address, transfers: BTreeMap::new() }
    }

    /// The first messages for a reply: the reply itself, if it is small or if too many parts wait.
    pub fn begin(
        &mut self,
        now: Duration,
        number: u64,
        (to, socket): (Address, Socket),
        reply: Vec<u8>,
    ) -> Option<Batch> {
        let held = || self.transfers.values().map(|one| one.reply.len()).sum::<usize>();
        let has_room =
            || self.transfers.len() < TRANSFERS_MAX && held() + reply.len() <= HELD_BYTES_MAX;
        if reply.len() <= WHOLE_BYTES_MAX || !has_room() {
            return Some(Batch { to, socket, messages: vec![reply] });
        }
        let reply = reply.into();
        let transfer = Outgoing { to, socket, reply, sent: 0, acknowledged: 0, moved_at: now };
        self.transfers.insert(number, transfer);
        self.next_parts(number)
    }

    /// Handles a request that has arrived again. `None` if no reply to it is on its way. `to` may name a new connection.
    pub fn repeated(&mut self, now: Duration, number: u64, to: &Address) -> Option<Batch> {
        let before = self.transfers.get(&number)?.to.clone();
        // The parts may wait in the network behind those of another reply.
        let mut to_receiver = self.transfers.values().filter(|one| one.to == before);
        let is_moving = to_receiver.any(|one| now < one.moved_at + LOST_AFTER);
        let transfer = self.transfers.get_mut(&number)?;
        if !is_moving {
            transfer.to = to.clone();
            transfer.sent = transfer.acknowledged;
            transfer.moved_at = now;
        }
        self.next_parts(number)
    }

    /// Takes an acknowledgement. Returns the parts that may follow now.
    pub fn acknowledged(&mut self, now: Duration, acknowledgement: &Part) -> Option<Batch> {
        let number = acknowledgement.number;
        let transfer = self.transfers.get_mut(&number)?;
        let arrived = usize::try_from(acknowledgement.offset).ok();
        let arrived = arrived.filter(|arrived| *arrived > transfer.acknowledged)?;
        if arrived >= transfer.reply.len() {
            self.transfers.remove(&number);
            return None;
        }
        transfer.acknowledged = arrived;
        transfer.sent = transfer.sent.max(arrived);
        transfer.moved_at = now;
        self.next_parts(number)
    }

    fn next_parts(&mut self, number: u64) -> Option<Batch> {
        let to = self.transfers.get(&number)?.to.clone();
        let to_receiver = self.transfers.values().filter(|one| one.to == to);
        let mut on_the_way: usize = to_receiver.map(|one| one.sent - one.acknowledged).sum();
        let Outgoing { socket, reply, sent, acknowledged, .. } = self.transfers.get_mut(&number)?;
        let mut messages = Vec::new();
        while *sent < reply.len() && (on_the_way < WINDOW_BYTES || sent == acknowledged) {
            let end = reply.len().min(*sent + PART_BYTES);
            let part = Part {
                number,
                offset: *sent as u64,
                length: reply.len() as u64,
                holder: self.own_address.clone(),
                data: reply.slice(*sent..end),
            };
            messages.push(part.to_bytes());
            on_the_way += end - *sent;
            *sent = end;
        }
        Some(Batch { to, socket: *socket, messages })
    }

    pub fn forget_idle(&mut self, now: Duration) {
        self.transfers.retain(|_, transfer| now < transfer.moved_at + IDLE_MAX);
    }
}

struct Incoming {
    reply: Vec<u8>,
    length: usize,
    moved_at: Duration,
}

/// What a part has brought.
pub(super) struct Arrival {
    /// The message for the holder.
    pub acknowledgement: Vec<u8>,
    /// Whether the part had bytes that were still missing.
    pub is_progress: bool,
    /// The whole reply, if this was its last part.
    pub reply: Option<Bytes>,
}

/// The replies that this node is receiving in parts, by the number of the request.
#[derive(Default)]
pub(super) struct PartReceiver(BTreeMap<u64, Incoming>);

impl PartReceiver {
    /// Takes a part. `None` if it belongs to no transfer, or if there is no room for its reply.
    pub fn add(&mut self, now: Duration, part: &Part) -> Option<Arrival> {
        let number = part.number;
        if part.offset == 0 && !self.0.contains_key(&number) {
            let length = usize::try_from(part.length).ok().filter(|it| self.has_room(*it))?;
            self.0.insert(
                number,
                Incoming { reply: Vec::with_capacity(length), length, moved_at: now },
            );
        }
        let Incoming { reply, length, moved_at } = self.0.get_mut(&number)?;
        let is_next = part.offset == reply.len() as u64 && part.length == *length as u64;
        let is_progress = is_next && (1..=*length - reply.len()).contains(&part.data.len());
        if is_progress {
            reply.extend_from_slice(&part.data);
            *moved_at = now;
        }
        let acknowledgement =
            Part { number, offset: reply.len() as u64, ..Part::default() }.to_bytes();
        let whole = if reply.len() == *length { self.0.remove(&number) } else { None };
        Some(Arrival { acknowledgement, is_progress, reply: whole.map(|whole| whole.reply.into()) })
    }

    fn has_room(&self, length: usize) -> bool {
        let held: usize = self.0.values().map(|one| one.length).sum();
        self.0.len() < TRANSFERS_MAX
            && length <= MESSAGE_BYTES_MAX
            && held + length <= HELD_BYTES_MAX
    }

    pub fn forget_idle(&mut self, now: Duration) {
        self.0.retain(|_, transfer| now < transfer.moved_at + IDLE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    fn part(bytes: Vec<u8>) -> Part {
        Part::parse(&bytes.into()).unwrap().unwrap()
    }

    fn begun(reply: &[u8]) -> (PartSender, VecDeque<Vec<u8>>) {
        let mut sender = PartSender::new("holder".into());
        let to = ("asker".into(), Socket::CommitReplies);
        let first = sender.begin(Duration::ZERO, 7, to, reply.to_vec()).unwrap();
        (sender, first.messages.into())
    }

    #[test]
    fn a_reply_goes_on_after_a_lost_part_and_never_exceeds_the_window() {
        let reply: Vec<u8> = (0..=250).collect::<Vec<u8>>().repeat(20_000);
        let (mut sender, mut network) = begun(&reply);
        let (mut receiver, mut now) = (PartReceiver::default(), Duration::ZERO);
        let mut sent = 0;
        let whole = loop {
            assert!(network.len() <= WINDOW_BYTES / PART_BYTES);
            let Some(message) = network.pop_front() else {
                assert!(sender.repeated(now, 7, &"asker".into()).unwrap().messages.is_empty());
                now += LOST_AFTER;
                network.extend(sender.repeated(now, 7, &"asker".into()).unwrap().messages);
                continue;
            };
            sent += 1;
            if sent == 20 {
                continue;
            }
            let arrival = receiver.add(now, &part(message)).unwrap();
            let next = sender.acknowledged(now, &part(arrival.acknowledgement));
            network.extend(next.into_iter().flat_map(|batch| batch.messages));
            if let Some(whole) = arrival.reply {
                break whole;
            }
        };
        assert!(whole == reply);
        assert_eq!(sent, reply.len().div_ceil(PART_BYTES) + WINDOW_BYTES / PART_BYTES);
        assert!(sender.transfers.is_empty() && receiver.0.is_empty());
    }

    #[test]
    fn a_transfer_without_progress_is_forgotten() {
        let (mut sender, mut network) = begun(&[1; 2 * PART_BYTES]);
        let mut receiver = PartReceiver::default();
        receiver.add(Duration::ZERO, &part(network.pop_front().unwrap())).unwrap();
        sender.forget_idle(IDLE_MAX);
        receiver.forget_idle(IDLE_MAX);
        assert!(sender.transfers.is_empty() && receiver.0.is_empty());
    }

    #[test]
    fn a_length_is_checked_before_it_takes_memory() {
        let huge = Part { length: u64::MAX, data: "x".into(), ..Part::default() };
        assert!(PartReceiver::default().add(Duration::ZERO, &huge).is_none());
    }
}

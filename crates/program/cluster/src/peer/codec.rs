//! Encodes and decodes the gossip between nodes: commits, and requests about them.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use aft_core::Commit;
use aft_node::{
    Address, AnnouncedValue, GossipBatch, GraceReply, GraceRequest, Origin, PeerMessage,
    RecoveredCommits, ResendRequest,
};
use aft_storage::{commit_of, record_of};
use aft_transport::address;
use aft_wire::scan::{self, FieldLimit};
use aft_wire::{TransactionList, TransactionRecord};

/// The most commits in one message. A node sends at most 512.
const COMMITS_MAX: usize = 1_024;
/// The most keys of all commits in one message. A node sends either one commit with at most this many keys, or several
/// commits with fewer keys in total.
const KEYS_MAX: usize = 2 * 65_536;
/// The most values in one message. A node sends fewer than 1,400.
const VALUES_MAX: usize = 4_096;

/// The protocol version of this node. docs/formats.md says when to raise it.
const PROTOCOL: u32 = 1;
/// The most characters of a sender's name in the log.
const NAME_CHARS_MAX: usize = 100;

/// Why a message from another node cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadMessage {
    /// The message cannot be decoded. Holds the type of the message and the decoder's error.
    #[error("the message is not a valid {0}: {1}")]
    Undecodable(&'static str, String),
    /// The message contains an impossible value. Holds a description of the value.
    #[error("the message holds {0}")]
    Invalid(String),
    /// The message contains an invalid commit record. Holds the reason.
    #[error("a commit in the message cannot be used: {0}")]
    BadCommit(String),
    /// The message contains a list that is too long.
    #[error("the message has {found} {what}, at most {max} are accepted")]
    TooMany {
        /// The elements of the list, such as `commits`.
        what: &'static str,
        /// The number of elements.
        found: usize,
        /// The most elements that are accepted.
        max: usize,
    },
    /// The message needs a newer version of the protocol between nodes.
    #[error(
        "its messages need version {needed} of the protocol between nodes, and this aft knows version {known}; \
         upgrade this aft. Until then, the commits of that node arrive later, through the store",
        known = PROTOCOL
    )]
    Newer {
        /// The sender's name, as the message gives it, cut to 100 characters.
        node: String,
        /// The protocol version that the message needs.
        needed: u32,
    },
    /// The sender uses another store than this node.
    #[error("the sender uses another store")]
    OtherStore,
    /// The message does not name its sender. Nodes of the original AFT send such messages.
    #[error("the message does not name its sender")]
    Anonymous,
    /// The message asks this node to persist its part of a transaction. Nodes of the original AFT send such messages.
    #[error(
        "this node does not persist its part of a transaction; the node that commits collects the values"
    )]
    PersistPart {
        /// The endpoint for the reply, as the sender wrote it.
        reply_to: String,
    },
}

impl BadMessage {
    /// A short name for the error, used in metrics and to limit the log.
    pub fn label(&self) -> &'static str {
        match self {
            Self::Undecodable(..) => "undecodable",
            Self::Invalid(_) => "invalid",
            Self::BadCommit(_) => "damaged_commit",
            Self::TooMany { .. } => "too_many",
            Self::Newer { .. } => "newer_protocol",
            Self::OtherStore => "other_store",
            Self::Anonymous => "anonymous",
            Self::PersistPart { .. } => "persist_part",
        }
    }
}

/// The address of a node in the form that the node itself uses. An empty text stays empty, because messages of the
/// original AFT may name no node.
pub(super) fn node(text: &str) -> Result<Address, BadMessage> {
    if text.is_empty() {
        return Ok(text.into());
    }
    let name = address::normalize(text).map_err(|error| BadMessage::Invalid(error.to_string()))?;
    Ok(name.into())
}

/// One incarnation of a node.
pub(super) fn origin(name: &str, incarnation: &str) -> Result<Origin, BadMessage> {
    Ok(Origin { node: node(name)?, incarnation: incarnation.into() })
}

/// Decodes a protobuf message of the type `name`. Fails if the message exceeds `limits` on its repeated fields.
pub(super) fn decode_as<M: Message + Default>(
    name: &'static str,
    message: Bytes,
    mut limits: Vec<FieldLimit>,
) -> Result<M, BadMessage> {
    if !scan::is_within_limits(message.clone(), &mut limits) {
        return Err(BadMessage::Invalid(format!("more than any {name} of a node")));
    }
    M::decode(message).map_err(|error| BadMessage::Undecodable(name, error.to_string()))
}

/// Limits for a [`TransactionRecord`] with at most `max` elements in each list.
///
/// These limits are twice as wide as the final checks. So a sender that exceeds a limit by little gets an error that
/// names the limit.
pub(super) fn record_limits(max: usize) -> Vec<FieldLimit> {
    let max = max * 2;
    let lists =
        [5, 6, 16, 19, 21, 22, 23, 30, 32, 33, 34, 45].map(|field| FieldLimit::new(field, max));
    // A record inside a record contains no further records.
    let [commits, shown] = [20, 28].map(|field| FieldLimit::new(field, 0));
    let inner: Vec<_> = lists.iter().cloned().chain([commits, shown]).collect();
    let commits = FieldLimit::new(20, max).with(inner.clone());
    let shown = FieldLimit::new(28, max).with(vec![FieldLimit::new(2, max).with(inner)]);
    lists.into_iter().chain([commits, shown]).collect()
}

fn list_limits() -> Vec<FieldLimit> {
    let reliance = [5, 6].map(|field| FieldLimit::new(field, aft_node::RELIANCE_MAX));
    let precedence = FieldLimit::new(29, 1).with(reliance.to_vec());
    let records = FieldLimit::new(1, COMMITS_MAX * 2).with(record_limits(KEYS_MAX));
    vec![records, precedence, FieldLimit::new(30, VALUES_MAX)]
}

/// The greatest number that a node can have reached by counting. Sums of a few such numbers do not overflow.
const COUNT_MAX: u64 = 1 << 60;

/// Fails if a counter from another node is impossibly large.
pub(super) fn count(number: u64) -> Result<u64, BadMessage> {
    if number > COUNT_MAX {
        return Err(BadMessage::Invalid(format!("a count of {number}")));
    }
    Ok(number)
}

/// Fails if a list from another node has more than `max` elements.
pub(super) fn at_most(what: &'static str, found: usize, max: usize) -> Result<(), BadMessage> {
    if found > max { Err(BadMessage::TooMany { what, found, max }) } else { Ok(()) }
}

/// The bytes of a gossip message.
pub fn encode_commits(batch: &GossipBatch) -> Vec<u8> {
    TransactionList {
        records: batch.commits.iter().map(|commit| record_of(commit)).collect(),
        origin: batch.origin.node.to_string(),
        incarnation: batch.origin.incarnation.to_string(),
        first: batch.first,
        last: batch.last,
        wall_ns: batch.wall_ns,
        values: batch.values.iter().map(encode_value).collect(),
        // Otherwise a sidecar of 0.9.0 keeps some transactions on its node, in place of making tokens.
        takes_tokens: true,
        ..TransactionList::default()
    }
    .encode_to_vec()
}

pub(super) fn encode_resend_request(resend: &ResendRequest) -> Vec<u8> {
    TransactionList {
        origin: resend.asker.to_string(),
        incarnation: resend.incarnation.to_string(),
        first: resend.first,
        last: resend.last,
        resend: true,
        ..TransactionList::default()
    }
    .encode_to_vec()
}

pub(super) fn encode_grace_request(ask: &GraceRequest) -> Vec<u8> {
    TransactionList {
        origin: ask.asker.node.to_string(),
        incarnation: ask.asker.incarnation.to_string(),
        grace: ask.number,
        ..TransactionList::default()
    }
    .encode_to_vec()
}

pub(super) fn encode_grace_reply(answer: &GraceReply) -> Vec<u8> {
    TransactionList {
        origin: answer.node.to_string(),
        incarnation: answer.incarnation.to_string(),
        graced: answer.number,
        ..TransactionList::default()
    }
    .encode_to_vec()
}

/// The bytes of a message in which a manager announces commits of other nodes.
pub fn encode_recovered_commits(found: &RecoveredCommits) -> Vec<u8> {
    TransactionList {
        records: found.commits.iter().map(|commit| record_of(commit)).collect(),
        origin: found.manager.to_string(),
        found: true,
        ..TransactionList::default()
    }
    .encode_to_vec()
}

/// The fields of a `TransactionList` that all versions of the protocol understand.
#[derive(Clone, PartialEq, prost::Message)]
struct ListVersion {
    #[prost(string, tag = "16")]
    origin: String,
    #[prost(uint32, tag = "27")]
    protocol: u32,
}

/// Decodes a gossip message, or a manager's.
pub fn decode_list(message: Bytes) -> Result<PeerMessage, BadMessage> {
    // First the version: a newer protocol may have other limits and other fields.
    if let Ok(version) = ListVersion::decode(message.clone())
        && version.protocol > PROTOCOL
    {
        let node = version.origin.chars().take(NAME_CHARS_MAX).collect();
        return Err(BadMessage::Newer { node, needed: version.protocol });
    }
    let list: TransactionList = decode_as("TransactionList", message, list_limits())?;
    if let Some(asked) = &list.load {
        return decode_load_request(asked).map(PeerMessage::LoadRequest);
    }
    if let Some(sent) = &list.precedence {
        return super::txn_codec::decode_precedence(sent).map(PeerMessage::Precedence);
    }
    if list.origin.is_empty() {
        return Err(BadMessage::Anonymous);
    }
    let Origin { node, incarnation } = origin(&list.origin, &list.incarnation)?;
    let (first, last) = (count(list.first)?, count(list.last)?);
    if list.resend {
        return Ok(PeerMessage::ResendRequest(ResendRequest {
            asker: node,
            incarnation,
            first,
            last,
        }));
    }
    if list.grace > 0 {
        let asker = Origin { node, incarnation };
        return Ok(PeerMessage::GraceRequest(GraceRequest { asker, number: list.grace }));
    }
    if list.graced > 0 {
        return Ok(PeerMessage::GraceReply(GraceReply { node, incarnation, number: list.graced }));
    }
    let commits = decode_records(&list.records)?;
    if list.found {
        return Ok(PeerMessage::RecoveredCommits(RecoveredCommits { manager: node, commits }));
    }
    let origin = Origin { node, incarnation };
    let wall_ns = list.wall_ns;
    let values = list.values.iter().map(decode_value).collect();
    let batch = GossipBatch { origin, first, last, wall_ns, commits, values };
    Ok(PeerMessage::Commits(batch))
}

fn encode_value(announced: &AnnouncedValue) -> aft_wire::AnnouncedValue {
    aft_wire::AnnouncedValue {
        record: u32::try_from(announced.commit).unwrap_or(u32::MAX),
        position: u32::try_from(announced.position).unwrap_or(u32::MAX),
        value: announced.value.clone(),
    }
}

fn decode_value(sent: &aft_wire::AnnouncedValue) -> AnnouncedValue {
    // A slice would keep the whole message in the cache.
    let value = Bytes::copy_from_slice(&sent.value);
    AnnouncedValue { commit: sent.record as usize, position: sent.position as usize, value }
}

/// Decodes the commits in a list without a sender. Nodes of the original AFT send such lists.
pub fn decode_anonymous(message: Bytes) -> Result<Vec<Arc<Commit>>, BadMessage> {
    let list: TransactionList = decode_as("TransactionList", message, list_limits())?;
    decode_records(&list.records)
}

fn decode_records(records: &[TransactionRecord]) -> Result<Vec<Arc<Commit>>, BadMessage> {
    at_most("commits", records.len(), COMMITS_MAX)?;
    at_most("keys", records.iter().map(|record| record.write_set.len()).sum(), KEYS_MAX)?;
    let commits = records.iter().map(commit_of).collect::<Result<_, _>>();
    commits.map_err(|error| BadMessage::BadCommit(error.to_string()))
}

/// The endpoint that a request names for its reply.
pub(super) fn reply_to(text: &str) -> Result<Address, BadMessage> {
    let endpoint = address::parse_endpoint(text).map(Address::from);
    endpoint.ok_or_else(|| {
        BadMessage::Invalid(format!("the reply address {:?}", aft_core::abbreviated(text)))
    })
}

fn decode_load_request(asked: &aft_wire::LoadRequest) -> Result<aft_node::LoadRequest, BadMessage> {
    let reply_to = reply_to(&asked.response_address)?;
    Ok(aft_node::LoadRequest { reply_to, number: asked.number, drain: asked.drain })
}

#[cfg(test)]
mod tests {
    use super::*;
    use aft_core::{AttemptId, Commit, Key, Timestamp, Version, WrittenKey};
    use proptest::prelude::*;

    #[test]
    fn messages_come_back() {
        let version = Version { timestamp: Timestamp(7), writer: AttemptId::parse("t.1").unwrap() };
        let key = WrittenKey::new(Key::parse("a/b").unwrap(), true);
        let commits = vec![Arc::new(Commit::new(version, vec![key], "10.0.0.7".into()))];
        let origin = Origin { node: "10.0.0.7:1".into(), incarnation: "x".into() };
        let resend =
            ResendRequest { asker: "10.0.0.8".into(), incarnation: "x".into(), first: 3, last: 9 };
        let found = RecoveredCommits { manager: "10.0.0.9".into(), commits: commits.clone() };
        let ask = GraceRequest { asker: origin.clone(), number: 4 };
        let answer = GraceReply { node: "10.0.0.8".into(), incarnation: "x".into(), number: 4 };
        assert_eq!(
            decode_list(encode_grace_request(&ask).into()),
            Ok(PeerMessage::GraceRequest(ask))
        );
        assert_eq!(
            decode_list(encode_grace_reply(&answer).into()),
            Ok(PeerMessage::GraceReply(answer))
        );
        let values = vec![AnnouncedValue { commit: 0, position: 1, value: "v".into() }];
        let batch = GossipBatch { origin, first: 3, last: 9, wall_ns: 11, commits, values };
        assert_eq!(
            decode_list(encode_recovered_commits(&found).into()),
            Ok(PeerMessage::RecoveredCommits(found.clone()))
        );
        let foreign = RecoveredCommits { manager: "somebody".into(), ..found };
        assert!(
            decode_list(encode_recovered_commits(&foreign).into()).is_err(),
            "the manager is not the address of a node"
        );
        assert_eq!(decode_list(encode_commits(&batch).into()), Ok(PeerMessage::Commits(batch)));
        assert_eq!(
            decode_list(encode_resend_request(&resend).into()),
            Ok(PeerMessage::ResendRequest(resend))
        );
    }

    /// A list of a newer protocol may mean something else, whichever fields it has.
    #[test]
    fn a_list_that_needs_a_newer_protocol_is_refused() {
        let list = |protocol| TransactionList {
            origin: "10.0.0.7".into(),
            protocol,
            ..TransactionList::default()
        };
        for known in [0, PROTOCOL] {
            let decoded = decode_list(list(known).encode_to_vec().into());
            assert!(matches!(decoded, Ok(PeerMessage::Commits(_))), "{decoded:?}");
        }
        let anonymous = TransactionList { origin: String::new(), ..list(PROTOCOL + 1) };
        for newer in [list(PROTOCOL + 1), anonymous] {
            let node = newer.origin.clone();
            let refused = decode_list(newer.encode_to_vec().into());
            assert_eq!(refused, Err(BadMessage::Newer { node, needed: PROTOCOL + 1 }));
        }
    }

    /// Each empty record takes two bytes in the message, and hundreds in memory.
    #[test]
    fn room_is_made_for_no_more_than_nodes_send() {
        let nested = |field: u8, count: usize| {
            let inner = [&[field << 3 | 2, 0][..]].concat().repeat(count);
            let mut message = vec![0x0a];
            prost::encoding::encode_varint(inner.len() as u64, &mut message);
            message.extend(inner);
            message
        };
        let records = [0x0a, 0].repeat(10 * COMMITS_MAX);
        let keys = nested(5, 10 * KEYS_MAX);
        // An empty group before the records.
        let behind = [&[0xa3, 0x06, 0xa4, 0x06][..], &records].concat();
        for message in [records, keys, behind] {
            let refused = decode_list(message.into()).unwrap_err();
            assert!(refused.to_string().contains("more than any"), "{refused}");
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_decoded_without_a_panic(bytes: Vec<u8>) {
            let _ = decode_list(bytes.into());
        }
    }
}

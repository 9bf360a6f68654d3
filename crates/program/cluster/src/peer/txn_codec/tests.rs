use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;
use prost::Message;

use super::migration::{read_view, write_shown};
use super::*;
use aft_core::{Commit, ForeignPin, KeyRange, Pinned, Version, WrittenKey};
use aft_node::{
    Address, BufferedReadReply, BufferedReadRequest, Finished, ForwardReply, ForwardRequest,
    GatherReply, GatherRequest, Holder, MigrationReply, MigrationRequest, Origin, PeerMessage,
    ProbeReply, ProbeRequest, REQUIRED_COMMITS_MAX, RequiredCommit, TransactionView,
};
use aft_wire::{AftCommitRequest, AftResponse, CommitStep, HeldWrite, TransactionRecord};

fn life_of(node: &str) -> Origin {
    Origin { node: node.into(), incarnation: format!("life-of-{node}").as_str().into() }
}

fn commit(timestamp: u64) -> Arc<Commit> {
    let writer = AttemptId::parse("w.1").unwrap();
    let version = Version { timestamp: Timestamp(timestamp), writer };
    let mut keys = ["a", "b"].map(|k| WrittenKey::new(key(k).unwrap(), false));
    keys[1].expires = Timestamp(0);
    Arc::new(Commit::new(version, keys.into(), "10.0.0.7".into()))
}

fn view() -> TransactionView {
    let foreign = ForeignPin { timestamp: 7, hash: u64::MAX };
    let (first, second) = (life_of("10.0.0.7:1"), life_of("10.0.0.8"));
    TransactionView {
        abridged_reads: vec![(key("large").unwrap(), commit(2).version.clone(), 1_000)],
        carried: [(key("w").unwrap(), writes().remove(2))].into(),
        reads: vec![
            (key("a").unwrap(), Pinned::Committed(commit(1))),
            (key("b").unwrap(), Pinned::Committed(commit(1))),
            (key("c/~").unwrap(), Pinned::Foreign(foreign)),
        ],
        missing: vec![key("m").unwrap()],
        appeared: vec![key("a").unwrap()],
        own_reads: vec![key("w").unwrap()],
        lost_update: key("w").ok(),
        listed: vec![
            KeyRange { prefix: "p/".to_owned(), ..KeyRange::default() },
            KeyRange { prefix: String::new(), after: key("a").ok(), up_to: key("b").ok() },
        ],
        writes: vec![(key("w").unwrap(), Holder { depth: 3, origin: second.clone(), put: 2 })],
        visited: vec![
            Hop { origin: first, steps: 4, puts: 0 },
            Hop { origin: second, steps: 9, puts: 2 },
        ],
        depth: 5,
        fast_ballot_right: true,
        age: Duration::from_micros(77),
        required: [None, Some(commit(3))].map(shown).into(),
        as_of: Timestamp(11),
        demands: aft_node::Demands {
            isolation: Isolation::UpdateAtomic,
            guarded: [aft_core::Key::parse("fence").unwrap()].into(),
            names_level: true,
            reads_fresh: true,
            remember: Duration::from_secs(9),
        },
    }
}

/// A value that stays, a deletion, and a value that expires.
fn writes() -> Vec<Write> {
    let write = |value, expires| Write { value: Bytes::from_static(value), expires };
    vec![write(b"v", Timestamp::NEVER), write(b"", Timestamp(0)), write(b"x", Timestamp(9))]
}

fn shown(commit: Option<Arc<Commit>>) -> RequiredCommit {
    let place = commit.is_some().then(|| (life_of("10.0.0.9"), 4));
    let attempt = AttemptId::parse("w.1").unwrap();
    RequiredCommit { token: SessionToken { attempt, at: Timestamp(8), place }, commit }
}

#[test]
fn handovers_come_back() {
    use aft_node::MigrationRefusal::{Committed, Other};
    let attempt = AttemptId::parse("t.1").unwrap();
    for asker in [None, Some(life_of("10.0.0.7:100"))] {
        let number = if asker.is_some() { 9 } else { 0 };
        let reply_to: Address = "tcp://10.0.0.7:9100".into();
        let (attempt, may_abridge) = (attempt.clone(), asker.is_some());
        let asked = MigrationRequest { reply_to, asker, number, attempt, may_abridge };
        let bytes = encode_migration_request(&asked, &asked.reply_to).into();
        assert_eq!(decode_migration_request(&bytes), Ok(PeerMessage::MigrationRequest(asked)));
    }
    for view in [Ok(Box::new(view())), Err(Committed), Err(Other("no".to_owned()))] {
        let (from, attempt) = (life_of("10.0.0.8"), attempt.clone());
        let answer = MigrationReply { from, number: 7, attempt, view };
        let bytes = encode_migration_reply(&answer);
        assert_eq!(decode_migration_reply(bytes.into()), Ok(PeerMessage::MigrationReply(answer)));
    }
}

#[test]
fn a_precedence_comes_back() {
    let reliance = aft_node::Reliance { keys: view().missing, ranges: view().listed };
    let (attempt, lasts) = (AttemptId::parse("t.1").unwrap(), Duration::from_millis(30));
    let asked =
        aft_node::Precedence { node: "10.0.0.7".into(), attempt, since_ns: 5, lasts, reliance };
    let decoded = crate::peer::codec::decode_list(encode_precedence(&asked).into());
    assert_eq!(decoded, Ok(PeerMessage::Precedence(asked)));
}

#[test]
fn queries_come_back() {
    let (attempt, key) = (AttemptId::parse("t.1").unwrap(), key("k").unwrap());
    let asked = BufferedReadRequest {
        reply_to: "tcp://10.0.0.7:9200".into(),
        number: 5,
        incarnation: "x".into(),
        puts: 3,
        is_foreign: true,
        attempt: attempt.clone(),
        key: key.clone(),
    };
    let bytes = encode_buffered_read_request(&asked, &asked.reply_to);
    assert_eq!(
        decode_buffered_read_request(bytes.into()),
        Ok(PeerMessage::BufferedReadRequest(asked))
    );
    let found = writes().into_iter().map(|write| (Some(write), None));
    for (value, pointer) in found.chain([(None, Some("10.0.0.9".into())), (None, None)]) {
        let (attempt, key) = (attempt.clone(), key.clone());
        let answer = BufferedReadReply { number: 5, key, attempt, value, pointer };
        let bytes = encode_buffered_read_reply(&answer);
        assert_eq!(
            decode_buffered_read_reply(bytes.into()),
            Ok(PeerMessage::BufferedReadReply(answer))
        );
    }
}

#[test]
fn messages_about_a_commit_come_back() {
    let attempt = commit(1).version.writer.clone();
    let reply_to: Address = "tcp://10.0.0.7:9001".into();
    let collect = GatherRequest {
        reply_to: reply_to.clone(),
        coordinator: life_of("10.0.0.7"),
        number: 5,
        attempt: attempt.clone(),
        hop: Hop { origin: life_of("10.0.0.8"), steps: 2, puts: 1 },
        keys: vec![key("k").unwrap()],
        is_named: true,
    };
    let bytes = encode_gather_request(&collect, &reply_to);
    assert_eq!(decode_commit_request(bytes.into()), Ok(PeerMessage::GatherRequest(collect)));
    for end in [None, Some(None), Some(Some(commit(1)))] {
        let over = Finished { from: "10.0.0.7".into(), attempt: attempt.clone(), end };
        let bytes = encode_finished(&over);
        assert_eq!(decode_commit_request(bytes.into()), Ok(PeerMessage::Finished(over)));
    }
    let addresses = vec!["10.0.0.9".into()];
    let forward = ForwardRequest {
        reply_to: reply_to.clone(),
        number: 5,
        attempt: attempt.clone(),
        addresses,
        hops: 3,
        isolation: Isolation::SerializableIfWriting,
    };
    let bytes = encode_forward_request(&forward, &reply_to);
    assert_eq!(decode_commit_request(bytes.into()), Ok(PeerMessage::ForwardRequest(forward)));
    let standing = ProbeRequest { reply_to: reply_to.clone(), number: 5, attempt };
    let bytes = encode_probe_request(&standing, &reply_to);
    assert_eq!(decode_commit_request(bytes.into()), Ok(PeerMessage::ProbeRequest(standing)));
    for is_tried in [true, false] {
        let answer = ProbeReply { number: 5, is_tried };
        let bytes = encode_probe_reply(&answer);
        assert_eq!(decode_commit_response(bytes.into()), Ok(PeerMessage::ProbeReply(answer)));
    }
    for values in [Ok(writes()), Err("no".to_owned())] {
        let answer = GatherReply { number: 5, values };
        let bytes = encode_gather_reply(&answer);
        assert_eq!(decode_commit_response(bytes.into()), Ok(PeerMessage::GatherReply(answer)));
    }
    for (committed, why) in [(Some(true), None), (Some(false), Some("no".to_owned())), (None, None)]
    {
        let attempt = commit(1).version.writer.clone();
        let place = Some((life_of("10.0.0.8"), 4));
        let at = Timestamp(8);
        let token = committed.filter(|c| *c).map(|_| SessionToken { attempt, at, place });
        let answer = ForwardReply { number: 5, committed, why, token };
        let bytes = encode_forward_reply(&answer);
        assert_eq!(decode_commit_response(bytes.into()), Ok(PeerMessage::ForwardReply(answer)));
    }
}

#[test]
fn what_a_view_holds_is_bounded() {
    let record = || TransactionRecord {
        id: "t".into(),
        replica_id: "10.0.0.7".into(),
        ..TransactionRecord::default()
    };
    let visited = |steps, puts, count| {
        let node = "10.0.0.7".to_owned();
        vec![aft_wire::Visit { node, steps, puts, ..aft_wire::Visit::default() }; count]
    };
    let too_much = [
        TransactionRecord { visited: visited(u64::MAX, 0, 1), ..record() },
        TransactionRecord { visited: visited(0, u64::MAX, 1), ..record() },
        TransactionRecord { visited: visited(0, 0, NODES_MAX + 1), ..record() },
        TransactionRecord { held: vec![HeldWrite::default(); WRITES_MAX + 1], ..record() },
        TransactionRecord { missing: vec![String::new(); READS_MAX + 1], ..record() },
        TransactionRecord {
            shown: vec![write_shown(&shown(None)); REQUIRED_COMMITS_MAX + 1],
            ..record()
        },
    ];
    for record in too_much {
        let refused = read_view(&record).unwrap_err();
        let is_named = matches!(refused, BadMessage::TooMany { .. } | BadMessage::Invalid(_));
        assert!(is_named && refused.to_string().contains(char::is_numeric), "{refused}");
    }
    assert!(read_view(&record()).is_ok());
}

#[test]
fn answers_go_to_tcp_only() {
    for to in ["", "ipc:///requests/get", "inproc://x", "tcp://a:1", "tcp://10.0.0.7:1\0"] {
        let text = format!("t~{to}");
        assert!(decode_migration_request(&text.into()).is_err(), "{to}");
    }
}

#[test]
fn nodes_are_named_by_their_addresses() {
    for name in ["somebody", "10.0.0.7\0", "tcp://10.0.0.7:1", "10.0.0.7:70000"] {
        let record = TransactionRecord { id: "t".into(), ..TransactionRecord::default() };
        let asked = AftCommitRequest {
            record: Some(record.clone()),
            response_address: "tcp://10.0.0.7:9001".into(),
            step: CommitStep::Collect.into(),
            node: name.into(),
            ..AftCommitRequest::default()
        };
        assert!(decode_commit_request(asked.encode_to_vec().into()).is_err(), "{name:?}");
        let forward = AftCommitRequest {
            step: CommitStep::Forward.into(),
            node: String::new(),
            addresses: vec![name.into()],
            ..asked
        };
        assert!(decode_commit_request(forward.encode_to_vec().into()).is_err(), "{name:?}");
        let answer = TransactionRecord { replica_id: name.into(), ..record };
        assert!(decode_migration_reply(answer.encode_to_vec().into()).is_err(), "{name:?}");
        let pointer = AftResponse {
            key: "k".into(),
            tid: "t".into(),
            pointer: name.into(),
            ..AftResponse::default()
        };
        assert!(decode_buffered_read_reply(pointer.encode_to_vec().into()).is_err(), "{name:?}");
    }
}

proptest! {
    #[test]
    fn any_bytes_are_decoded_without_a_panic(bytes: Vec<u8>) {
        let bytes = Bytes::from(bytes);
        let _ = decode_migration_request(&bytes);
        let _ = decode_migration_reply(bytes.clone());
        let _ = decode_buffered_read_request(bytes.clone());
        let _ = decode_buffered_read_reply(bytes.clone());
        let _ = decode_commit_request(bytes.clone());
        let _ = decode_commit_response(bytes);
    }
}

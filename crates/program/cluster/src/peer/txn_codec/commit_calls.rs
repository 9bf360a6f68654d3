//! Requests and replies about the commit of a transaction that ran on several nodes.

use bytes::Bytes;
use prost::Message;

use super::{
    WRITES_MAX, attempt, invalid, isolation, key, read_token, reason, reply_to, request_limits,
    visit, wire_expiry, wire_isolation, wire_visit, write_token, writes,
};
use crate::peer::codec::{BadMessage, at_most, decode_as, node, origin};
use aft_core::{AttemptId, Key};
use aft_node::{
    Finished, ForwardReply, ForwardRequest, GatherReply, GatherRequest, Isolation, NODES_MAX,
    PeerMessage, ProbeReply, ProbeRequest,
};
use aft_storage::{commit_of, record_of};
use aft_wire::scan::FieldLimit;
use aft_wire::{
    AftCommitRequest, AftCommitResponse, CommitStep, TransactionRecord, TransactionStatus,
};

pub(in crate::peer) fn encode_gather_request(asked: &GatherRequest, reply_to: &str) -> Vec<u8> {
    let record = TransactionRecord {
        id: asked.attempt.to_string(),
        write_set: asked.keys.iter().map(Key::to_string).collect(),
        ..TransactionRecord::default()
    };
    AftCommitRequest {
        record: Some(record),
        response_address: reply_to.to_owned(),
        step: CommitStep::Collect.into(),
        number: asked.number,
        node: asked.coordinator.node.to_string(),
        incarnation: asked.coordinator.incarnation.to_string(),
        visit: Some(wire_visit(&asked.hop)),
        named: asked.is_named,
        ..AftCommitRequest::default()
    }
    .encode_to_vec()
}

pub(in crate::peer) fn encode_finished(told: &Finished) -> Vec<u8> {
    let record = match &told.end {
        Some(Some(commit)) => record_of(commit),
        Some(None) => ended_record(&told.attempt, TransactionStatus::Committed),
        None => ended_record(&told.attempt, TransactionStatus::Aborted),
    };
    AftCommitRequest {
        record: Some(record),
        step: CommitStep::Over.into(),
        node: told.from.to_string(),
        ..AftCommitRequest::default()
    }
    .encode_to_vec()
}

fn ended_record(attempt: &AttemptId, status: TransactionStatus) -> TransactionRecord {
    let (id, status) = (attempt.to_string(), status.into());
    TransactionRecord { id, status, ..TransactionRecord::default() }
}

pub(in crate::peer) fn encode_forward_request(asked: &ForwardRequest, reply_to: &str) -> Vec<u8> {
    let record =
        TransactionRecord { id: asked.attempt.to_string(), ..TransactionRecord::default() };
    AftCommitRequest {
        record: Some(record),
        response_address: reply_to.to_owned(),
        step: CommitStep::Forward.into(),
        number: asked.number,
        hops: asked.hops,
        isolation: wire_isolation(asked.isolation).into(),
        serializable_if_writing: asked.isolation == Isolation::SerializableIfWriting,
        addresses: asked.addresses.iter().map(ToString::to_string).collect(),
        ..AftCommitRequest::default()
    }
    .encode_to_vec()
}

pub(in crate::peer) fn encode_probe_request(asked: &ProbeRequest, reply_to: &str) -> Vec<u8> {
    let record =
        TransactionRecord { id: asked.attempt.to_string(), ..TransactionRecord::default() };
    AftCommitRequest {
        record: Some(record),
        response_address: reply_to.to_owned(),
        step: CommitStep::Standing.into(),
        number: asked.number,
        ..AftCommitRequest::default()
    }
    .encode_to_vec()
}

pub(in crate::peer) fn encode_probe_reply(answer: &ProbeReply) -> Vec<u8> {
    let status =
        if answer.is_tried { TransactionStatus::Running } else { TransactionStatus::Aborted };
    let (number, status, step) = (answer.number, status.into(), CommitStep::Standing.into());
    AftCommitResponse { number, status, step, ..Default::default() }.encode_to_vec()
}

/// Decodes a request or an announcement about the commit of a transaction.
pub(in crate::peer) fn decode_commit_request(message: Bytes) -> Result<PeerMessage, BadMessage> {
    let request: AftCommitRequest = decode_as("AftCommitRequest", message, request_limits())?;
    let (step, isolation_asked) = (request.step(), request.isolation());
    let record = request.record.unwrap_or_default();
    at_most("nodes", request.addresses.len(), NODES_MAX)?;
    at_most("keys", record.write_set.len(), WRITES_MAX)?;
    let attempt = attempt(&record.id)?;
    Ok(match step {
        CommitStep::Persist => {
            let reply_to = request.response_address;
            return Err(BadMessage::PersistPart { reply_to });
        }
        CommitStep::Collect => PeerMessage::GatherRequest(GatherRequest {
            reply_to: reply_to(&request.response_address)?,
            coordinator: origin(&request.node, &request.incarnation)?,
            number: request.number,
            attempt,
            hop: visit(&request.visit.unwrap_or_default())?,
            is_named: request.named,
            keys: record.write_set.iter().map(|text| key(text)).collect::<Result<_, _>>()?,
        }),
        CommitStep::Over => {
            let end = match record.status() {
                TransactionStatus::Committed if record.write_set.is_empty() => Some(None),
                TransactionStatus::Committed => {
                    let commit = commit_of(&record);
                    Some(Some(commit.map_err(|e| BadMessage::BadCommit(e.to_string()))?))
                }
                TransactionStatus::Aborted => None,
                TransactionStatus::Running => return Err(invalid("an end without an outcome")),
            };
            PeerMessage::Finished(Finished { from: node(&request.node)?, attempt, end })
        }
        CommitStep::Forward => PeerMessage::ForwardRequest(ForwardRequest {
            reply_to: reply_to(&request.response_address)?,
            number: request.number,
            attempt,
            addresses: request.addresses.iter().map(|one| node(one)).collect::<Result<_, _>>()?,
            hops: request.hops,
            isolation: match request.serializable_if_writing {
                true => Isolation::SerializableIfWriting,
                false => isolation(isolation_asked),
            },
        }),
        CommitStep::Standing => PeerMessage::ProbeRequest(ProbeRequest {
            reply_to: reply_to(&request.response_address)?,
            number: request.number,
            attempt,
        }),
    })
}

pub(in crate::peer) fn encode_gather_reply(answer: &GatherReply) -> Vec<u8> {
    let (writes, error) = match &answer.values {
        Ok(writes) => (writes.as_slice(), String::new()),
        Err(why) => (&[][..], why.clone()),
    };
    let expiries = (0..).zip(writes).filter_map(|(position, write)| wire_expiry(position, write));
    AftCommitResponse {
        number: answer.number,
        step: CommitStep::Collect.into(),
        error,
        values: writes.iter().map(|write| write.value.clone()).collect(),
        expiries: expiries.collect(),
        ..AftCommitResponse::default()
    }
    .encode_to_vec()
}

pub(in crate::peer) fn encode_forward_reply(answer: &ForwardReply) -> Vec<u8> {
    let status = match answer.committed {
        Some(true) => TransactionStatus::Committed,
        Some(false) => TransactionStatus::Aborted,
        None => TransactionStatus::Running,
    };
    let (error, step) = (answer.why.clone().unwrap_or_default(), CommitStep::Forward.into());
    let (number, status) = (answer.number, status.into());
    let token = answer.token.as_ref().map(write_token);
    AftCommitResponse { number, step, error, status, token, ..Default::default() }.encode_to_vec()
}

/// Decodes the reply to a request about the commit of a transaction.
pub(in crate::peer) fn decode_commit_response(message: Bytes) -> Result<PeerMessage, BadMessage> {
    let answer: AftCommitResponse = decode_as(
        "AftCommitResponse",
        message,
        [3, 7].map(|f| FieldLimit::new(f, 2 * WRITES_MAX)).into(),
    )?;
    let number = answer.number;
    let committed = match answer.status() {
        TransactionStatus::Committed => Some(true),
        TransactionStatus::Aborted => Some(false),
        TransactionStatus::Running => None,
    };
    let why = Some(reason(&answer.error)).filter(|why| !why.is_empty());
    at_most("values", answer.values.len(), WRITES_MAX)?;
    match answer.step() {
        CommitStep::Collect => {
            let values = why.map_or_else(|| Ok(writes(answer.values, &answer.expiries)), Err);
            Ok(PeerMessage::GatherReply(GatherReply { number, values }))
        }
        CommitStep::Forward => {
            let token = answer.token.map(|token| read_token(&token)).transpose()?;
            Ok(PeerMessage::ForwardReply(ForwardReply { number, committed, why, token }))
        }
        CommitStep::Standing => {
            Ok(PeerMessage::ProbeReply(ProbeReply { number, is_tried: committed.is_none() }))
        }
        CommitStep::Persist | CommitStep::Over => Err(invalid("a reply that no request has")),
    }
}

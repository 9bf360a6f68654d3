//! A transaction moves to another node: the request, and the state that comes back.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use super::{
    READS_MAX, WRITES_MAX, attempt, invalid, isolation, key, read_token, reason, reply_to, visit,
    wire_isolation, wire_visit, write_token,
};
use crate::peer::codec::{BadMessage, at_most, decode_as, origin, record_limits};
use aft_core::{Commit, ForeignPin, Key, KeyRange, Pinned, Timestamp, Version, Write, abbreviated};
use aft_node::{
    Demands, Holder, MigrationRefusal, MigrationReply, MigrationRequest, NODES_MAX, Origin,
    PeerMessage, REQUIRED_COMMITS_MAX, Refusal, RequiredCommit, TransactionView,
};
use aft_storage::{commit_of, record_of};
use aft_wire::{HeldWrite, ReadVersion, ScannedRange, TransactionRecord};

/// Encodes `<attempt id>~<reply address>`, as the original AFT does, then `~<incarnation>~<node>~<number>` to identify
/// the sender, and `~a` if the view may be abridged.
pub(in crate::peer) fn encode_migration_request(
    asked: &MigrationRequest,
    reply_to: &str,
) -> Vec<u8> {
    let mut text = format!("{}~{reply_to}", asked.attempt);
    if let Some(asker) = &asked.asker {
        text.push_str(&format!("~{}~{}~{}", asker.incarnation, asker.node, asked.number));
        text.push_str(if asked.may_abridge { "~a" } else { "" });
    }
    text.into_bytes()
}

pub(in crate::peer) fn decode_migration_request(
    message: &Bytes,
) -> Result<PeerMessage, BadMessage> {
    let text = std::str::from_utf8(message).map_err(|_| invalid("bytes that are not UTF-8"))?;
    let mut parts = text.split('~');
    let attempt = attempt(parts.next().unwrap_or_default())?;
    let reply_to = reply_to(parts.next().unwrap_or_default())?;
    let (mut asker, mut number) = (None, 0);
    if let (Some(incarnation), Some(node), Some(count)) = (parts.next(), parts.next(), parts.next())
    {
        asker = Some(origin(node, incarnation)?);
        number =
            count.parse().map_err(|_| invalid(format!("the number {:?}", abbreviated(count))))?;
    }
    let may_abridge = parts.next() == Some("a");
    Ok(PeerMessage::MigrationRequest(MigrationRequest {
        reply_to,
        asker,
        number,
        attempt,
        may_abridge,
    }))
}

pub(in crate::peer) fn encode_migration_reply(answer: &MigrationReply) -> Vec<u8> {
    let mut record = TransactionRecord {
        id: answer.attempt.to_string(),
        replica_id: answer.from.node.to_string(),
        incarnation: answer.from.incarnation.to_string(),
        number: answer.number,
        ..TransactionRecord::default()
    };
    match &answer.view {
        Ok(view) => write_view(view, &mut record),
        Err(MigrationRefusal::Other(why)) => record.error.clone_from(why),
        Err(MigrationRefusal::Committed) => {
            record.error = Refusal::AlreadyCommitted.to_string();
            record.has_committed = true;
        }
    }
    record.encode_to_vec()
}

fn write_view(view: &TransactionView, record: &mut TransactionRecord) {
    let mut commits: Vec<&Arc<Commit>> = Vec::new();
    let mut places: HashMap<&Version, usize> = HashMap::new();
    for (key, pinned) in &view.reads {
        let mut read = ReadVersion { key: key.to_string(), ..ReadVersion::default() };
        match pinned {
            Pinned::Committed(commit) => {
                let place = *places.entry(&commit.version).or_insert_with(|| {
                    commits.push(commit);
                    commits.len()
                });
                read.commit = u32::try_from(place).unwrap_or(u32::MAX);
                let version = &commit.version;
                let name = format!("data/{key}/{}/{}", version.timestamp.0, version.writer);
                record.read_set.insert(key.to_string(), name);
            }
            Pinned::Foreign(pin) => {
                read.foreign_timestamp = pin.timestamp;
                read.foreign_hash = pin.hash;
            }
        }
        record.reads.push(read);
    }
    record.reads.extend(view.abridged_reads.iter().map(|(key, version, keys)| ReadVersion {
        key: key.to_string(),
        named_timestamp: version.timestamp.0,
        named_writer: version.writer.to_string(),
        named_keys: u32::try_from(*keys).unwrap_or(u32::MAX),
        ..ReadVersion::default()
    }));
    record.commits = commits.into_iter().map(|commit| record_of(commit)).collect();
    record.missing = view.missing.iter().map(Key::to_string).collect();
    record.appeared = view.appeared.iter().map(Key::to_string).collect();
    record.own_reads = view.own_reads.iter().map(Key::to_string).collect();
    record.lost_update = view.lost_update.as_ref().map(Key::to_string).unwrap_or_default();
    record.scanned = view.listed.iter().map(write_range).collect();
    record.visited = view.visited.iter().map(wire_visit).collect();
    let visits: HashMap<&Origin, u32> =
        view.visited.iter().map(|visit| &visit.origin).zip(0..).collect();
    for (key, holder) in &view.writes {
        let copy = view.carried.get(key);
        record.write_set.push(key.to_string());
        record.held.push(HeldWrite {
            key: key.to_string(),
            visit: visits.get(&holder.origin).copied().unwrap_or(u32::MAX),
            depth: holder.depth,
            put: holder.put,
            value: copy.map(|copy| copy.value.clone()),
            expires_ns: copy.map(|copy| copy.expires.0).filter(|end| *end != Timestamp::NEVER.0),
        });
    }
    record.depth = view.depth;
    record.first_say = view.fast_ballot_right;
    record.shown = view.required.iter().map(write_shown).collect();
    record.age_us = u64::try_from(view.age.as_nanos().div_ceil(1_000)).unwrap_or(u64::MAX);
    record.as_of_ns = view.as_of.0;
    record.isolation = wire_isolation(view.demands.isolation).into();
    if !view.demands.guarded.is_empty() {
        record.guarded = view.demands.guarded.iter().map(Key::to_string).collect();
        record.asked_isolation = record.isolation;
        record.isolation = aft_wire::Isolation::Serializable.into();
    }
    record.names_level = view.demands.names_level;
    record.reads_fresh = view.demands.reads_fresh;
    record.remember_ms = u64::try_from(view.demands.remember.as_millis()).unwrap_or(u64::MAX);
}

pub(in crate::peer) fn decode_migration_reply(message: Bytes) -> Result<PeerMessage, BadMessage> {
    let record: TransactionRecord =
        decode_as("TransactionRecord", message, record_limits(READS_MAX))?;
    let from = origin(&record.replica_id, &record.incarnation)?;
    let (attempt, number) = (attempt(&record.id)?, record.number);
    let why = reason(&record.error);
    let view = if why.is_empty() {
        Ok(Box::new(read_view(&record)?))
    } else if record.has_committed {
        Err(MigrationRefusal::Committed)
    } else {
        Err(MigrationRefusal::Other(why))
    };
    Ok(PeerMessage::MigrationReply(MigrationReply { from, number, attempt, view }))
}

pub(super) fn read_view(record: &TransactionRecord) -> Result<TransactionView, BadMessage> {
    at_most("nodes", record.visited.len(), NODES_MAX)?;
    at_most("writes", record.held.len(), WRITES_MAX)?;
    at_most("reads", record.reads.len().saturating_add(record.missing.len()), READS_MAX)?;
    at_most("keys that appeared", record.appeared.len(), record.reads.len())?;
    at_most("guarded keys", record.guarded.len(), READS_MAX)?;
    at_most("reads of own writes", record.own_reads.len(), record.held.len())?;
    at_most("required commits", record.shown.len(), REQUIRED_COMMITS_MAX)?;
    at_most("commits", record.commits.len(), READS_MAX)?;
    at_most("listed ranges", record.scanned.len(), READS_MAX)?;
    let shown = record.shown.iter().filter_map(|shown| shown.record.as_ref());
    let written = record.commits.iter().chain(shown).map(|commit| commit.write_set.len());
    at_most("keys of commits", written.sum(), READS_MAX)?;
    let commits = record.commits.iter().map(commit_of).collect::<Result<Vec<_>, _>>();
    let commits = commits.map_err(|error| BadMessage::BadCommit(error.to_string()))?;
    let mut reads = Vec::with_capacity(record.reads.len());
    let mut abridged_reads = Vec::new();
    for read in &record.reads {
        if read.named_keys > 0 {
            let (timestamp, writer) =
                (Timestamp(read.named_timestamp), attempt(&read.named_writer)?);
            abridged_reads.push((
                key(&read.key)?,
                Version { timestamp, writer },
                read.named_keys as usize,
            ));
            continue;
        }
        let pinned = match usize::try_from(read.commit).unwrap_or(usize::MAX).checked_sub(1) {
            Some(place) => Pinned::Committed(
                commits.get(place).cloned().ok_or_else(|| invalid("a read of a missing commit"))?,
            ),
            None => Pinned::Foreign(ForeignPin {
                timestamp: read.foreign_timestamp,
                hash: read.foreign_hash,
            }),
        };
        reads.push((key(&read.key)?, pinned));
    }
    let visited = record.visited.iter().map(visit).collect::<Result<Vec<_>, _>>()?;
    let mut writes = Vec::with_capacity(record.held.len());
    let mut carried = BTreeMap::new();
    for held in &record.held {
        if let Some(value) = &held.value {
            // A slice would keep the whole message in memory.
            let (value, expires) = (Bytes::copy_from_slice(value), held.expires_ns.map(Timestamp));
            carried.insert(
                key(&held.key)?,
                Write { value, expires: expires.unwrap_or(Timestamp::NEVER) },
            );
        }
        let place = usize::try_from(held.visit).unwrap_or(usize::MAX);
        let holder = visited.get(place).ok_or_else(|| invalid("a write on a missing node"))?;
        let holder = Holder { depth: held.depth, origin: holder.origin.clone(), put: held.put };
        writes.push((key(&held.key)?, holder));
    }
    let keys = |texts: &[String]| texts.iter().map(|text| key(text)).collect::<Result<_, _>>();
    let listed = record.scanned.iter().map(read_range).collect::<Result<_, _>>()?;
    let age = Duration::from_micros(record.age_us);
    let (depth, fast_ballot_right) = (record.depth, record.first_say);
    let shown = record.shown.iter().map(read_shown).collect::<Result<_, _>>()?;
    let level = if record.guarded.is_empty() { record.isolation } else { record.asked_isolation };
    let level = level.try_into().map_err(|_| invalid("an unknown isolation level"))?;
    Ok(TransactionView {
        reads,
        abridged_reads,
        carried,
        missing: keys(&record.missing)?,
        appeared: keys(&record.appeared)?,
        own_reads: keys(&record.own_reads)?,
        lost_update: optional_key(&record.lost_update)?,
        listed,
        writes,
        visited,
        depth,
        fast_ballot_right,
        age,
        required: shown,
        as_of: Timestamp(record.as_of_ns),
        demands: Demands {
            isolation: isolation(level),
            names_level: record.names_level,
            guarded: record.guarded.iter().map(|text| key(text)).collect::<Result<_, _>>()?,
            reads_fresh: record.reads_fresh,
            remember: Duration::from_millis(record.remember_ms),
        },
    })
}

pub(super) fn write_range(range: &KeyRange) -> ScannedRange {
    let text = |key: &Option<Key>| key.as_ref().map(Key::to_string).unwrap_or_default();
    let (start_after, up_to) = (text(&range.after), text(&range.up_to));
    ScannedRange { prefix: range.prefix.clone(), start_after, up_to }
}

pub(super) fn read_range(range: &ScannedRange) -> Result<KeyRange, BadMessage> {
    let (after, up_to) = (optional_key(&range.start_after)?, optional_key(&range.up_to)?);
    Ok(KeyRange { prefix: range.prefix.clone(), after, up_to })
}

fn optional_key(text: &str) -> Result<Option<Key>, BadMessage> {
    (!text.is_empty()).then(|| key(text)).transpose()
}

pub(super) fn write_shown(shown: &RequiredCommit) -> aft_wire::ShownCommit {
    aft_wire::ShownCommit {
        token: Some(write_token(&shown.token)),
        record: shown.commit.as_ref().map(|commit| record_of(commit)),
    }
}

fn read_shown(shown: &aft_wire::ShownCommit) -> Result<RequiredCommit, BadMessage> {
    let token = shown.token.as_ref().ok_or_else(|| invalid("a required commit without a token"))?;
    let commit = shown.record.as_ref().map(commit_of).transpose();
    let commit = commit.map_err(|error| BadMessage::BadCommit(error.to_string()))?;
    Ok(RequiredCommit { token: read_token(token)?, commit })
}

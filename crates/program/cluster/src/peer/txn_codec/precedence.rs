//! An attempt asks the other nodes for precedence.

use std::time::Duration;

use prost::Message;

use super::migration::{read_range, write_range};
use super::{attempt, key};
use crate::peer::codec::{BadMessage, node};
use aft_core::Key;
use aft_node::{Precedence, Reliance};
use aft_wire::TransactionList;

pub(in crate::peer) fn encode_precedence(precedence: &Precedence) -> Vec<u8> {
    let precedence = Some(aft_wire::Precedence {
        node: precedence.node.to_string(),
        attempt: precedence.attempt.to_string(),
        since_ns: precedence.since_ns,
        lasts_ms: u32::try_from(precedence.lasts.as_millis()).unwrap_or(u32::MAX),
        keys: precedence.reliance.keys.iter().map(Key::to_string).collect(),
        ranges: precedence.reliance.ranges.iter().map(write_range).collect(),
    });
    TransactionList { precedence, ..TransactionList::default() }.encode_to_vec()
}

pub(in crate::peer) fn decode_precedence(
    sent: &aft_wire::Precedence,
) -> Result<Precedence, BadMessage> {
    let mut keys = sent.keys.iter().map(|text| key(text)).collect::<Result<Vec<_>, _>>()?;
    keys.sort_unstable();
    let ranges = sent.ranges.iter().map(read_range).collect::<Result<_, _>>()?;
    Ok(Precedence {
        node: node(&sent.node)?,
        attempt: attempt(&sent.attempt)?,
        since_ns: sent.since_ns,
        lasts: Duration::from_millis(sent.lasts_ms.into()),
        reliance: Reliance { keys, ranges },
    })
}

//! Aborts a try, and leaves a note in the store for its other functions and for the next try. No promise rests on a note.

use prost::Message;

use super::Header;
use super::staging::read_own_keys;
use crate::attempt::{Verdict, verdict};
use crate::failure::mismatch;
use crate::plan::name_of;
use crate::records::{AbortNote, Way};
use crate::task::Task;
use aft_api::ids;
use aft_api::reserved::TOKENS;
use aft_api::v1::Failure;
use aft_core::{Key, TransactionId};
use aft_node::{Event, Lifetime, NewValue, TokenRequest};

impl From<Way> for AbortNote {
    fn from(next_way: Way) -> Self {
        Self { next_way: next_way.into(), ..Self::default() }
    }
}

impl AbortNote {
    /// Adds the text of the aborted id, unless the id's name spells it.
    pub(super) fn about(self, id: &str) -> Self {
        let is_spelled = name_of(id).is_ok_and(|name| ids::unescaped(name.as_str()) == id);
        Self { long_id: if is_spelled { String::new() } else { id.to_owned() }, ..self }
    }
}

fn key_of(id: &TransactionId) -> Result<Key, Failure> {
    Key::parse(&format!("{TOKENS}aborted/{id}")).map_err(|_| mismatch())
}

/// Makes ABORTED the outcome of an id, so that no function commits with the tokens of any of its tries.
pub(super) async fn abort(
    task: &Task,
    id: TransactionId,
    note: AbortNote,
) -> Result<Verdict, Failure> {
    let note = note.encode_to_vec();
    // The note comes first, so each function that learns of the abort finds it.
    if !note.is_empty()
        && let Err(failure) = store(task, &id, note).await
    {
        let why = failure.detail;
        tracing::warn!(
            event = "token.note_not_stored",
            "cannot store why a chain is aborted: {why}"
        );
    }
    let asked = TokenRequest::Abort(id);
    verdict(task.ask(|request_id| Event::Token { request_id, asked }).await?)
}

async fn store(task: &Task, id: &TransactionId, note: Vec<u8>) -> Result<(), Failure> {
    // Each try of a reader has an id of its own, so its notes would only fill the store.
    if task.caller.is_read_only() {
        return Ok(());
    }
    let lifetime = Lifetime::For(task.shared.node.lifetime_max);
    task.put(None, vec![(key_of(id)?, NewValue { value: note.into(), lifetime })]).await.map(drop)
}

pub(super) async fn read(task: &Task, id: &TransactionId) -> Option<AbortNote> {
    let mut values = read_own_keys(task, vec![key_of(id).ok()?]).await.ok()??;
    AbortNote::decode(values.pop()?).ok()
}

/// What the functions of an aborted id are told, if more is known than that it was aborted.
pub(crate) async fn why_aborted(task: &Task, header: &Header) -> Option<Failure> {
    let note = read(task, &header.stored_id()).await?;
    note.failure.filter(|_| note.fingerprint.is_empty() || note.fingerprint == header.fingerprint)
}

//! Merge: values of lattice types other than last-writer-wins go directly to the store, which merges them.
//!
//! The order in which such values arrive does not matter, so they need no transaction and get none. There is no promise
//! that two of them become visible together.

use bytes::Bytes;

use super::Reads;
use super::store_results::ReadContinuation;
use crate::effect::ClientReply;
use crate::event::RequestId;
use crate::{Refusal, StoreRequest, Turn};
use aft_core::Key;
use aft_storage::LatticeType;
use aft_storage::StorageError;

impl Reads {
    pub(crate) fn merge(
        &mut self,
        turn: &mut Turn<'_>,
        request_id: RequestId,
        values: Vec<(Key, LatticeType, Bytes)>,
    ) {
        let within = Some(self.config.time_left(turn.now, turn.asked_at));
        self.store_ops.send(
            turn,
            StoreRequest::Merge(values),
            ReadContinuation::Merge { request_id },
            within,
        );
    }

    pub(super) fn merged(
        &mut self,
        turn: &mut Turn<'_>,
        request_id: RequestId,
        asked: &[(Key, LatticeType, Bytes)],
        results: Vec<Result<(), StorageError>>,
    ) {
        asked.iter().for_each(|(key, ..)| self.absent.forget(key));
        let results = results.into_iter().map(|result| result.map_err(Refusal::Storage));
        turn.reply(request_id, ClientReply::Written(results.collect()));
    }
}

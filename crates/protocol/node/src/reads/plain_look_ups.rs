//! Looks up plain values and initial values for a get.

use super::Reads;
use super::get::Get;
use super::store_results::ReadContinuation;
use crate::transactions::Transactions;
use crate::{StoreRequest, Turn};
use aft_core::Key;
use aft_storage::{InitialValue, PlainValue};

impl Reads {
    pub(super) fn look_up_plain(&mut self, turn: &mut Turn<'_>, get: Get, keys: Vec<Key>) {
        self.look_up(turn, get, StoreRequest::Plain(keys));
    }

    pub(super) fn look_up_initial(&mut self, turn: &mut Turn<'_>, get: Get, keys: Vec<Key>) {
        self.look_up(turn, get, StoreRequest::Initial(keys));
    }

    fn look_up(&mut self, turn: &mut Turn<'_>, get: Get, request: StoreRequest) {
        let within = Some(self.config.time_left(turn.now, get.asked_at));
        self.store_ops.send(turn, request, ReadContinuation::Plain { get }, within);
    }

    /// Continues a get after its plain values have been looked up.
    pub(super) fn plain_found(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        mut get: Get,
        asked: Vec<Key>,
        found: Vec<Option<PlainValue>>,
    ) {
        for (key, plain) in asked.into_iter().zip(found) {
            // No session token tells of a future that is a plain value.
            if plain.is_none() && !key.is_future() {
                self.absent.note(key.clone(), turn.now.elapsed);
            }
            // This node may lag behind the commit that has overwritten a foreign value.
            if let Some(commit) = plain.as_ref().and_then(|plain| plain.commit.as_ref()) {
                txns.replication.learn_confirmed(turn, commit);
            }
            let hash = plain
                .as_ref()
                .and_then(|plain| self.foreign_hashes.of_large(&plain.value, turn.now.elapsed));
            get.plain_hashes.extend(hash.map(|hash| (key.clone(), hash)));
            get.plain.insert(key, plain);
        }
        self.choose(turn, txns, get);
    }

    /// Continues a get with what its keys held before their first commit.
    pub(super) fn initial_found(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        mut get: Get,
        asked: Vec<Key>,
        found: Vec<InitialValue>,
    ) {
        get.overwrites.initial.extend(asked.into_iter().zip(found));
        self.choose(turn, txns, get);
    }
}

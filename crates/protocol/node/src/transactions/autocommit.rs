//! Requests that name no transaction. Each of them is a transaction of its own: a get reads one snapshot (see
//! [`super::get`]), and a put has committed when it is answered.

use super::Transactions;
use crate::attempts::{FastBallotRight, Wants};
use crate::effect::ClientReply;
use crate::event::{NewValue, RequestId};
use crate::{Refusal, Turn};
use aft_core::Key;

impl Transactions {
    pub(crate) fn autocommit_put(
        &mut self,
        turn: &mut Turn<'_>,
        request_id: RequestId,
        writes: Vec<(Key, NewValue)>,
    ) {
        if writes.is_empty() {
            return turn.reply(request_id, ClientReply::Written(Vec::new()));
        }
        if let Err(why) = self.attempts.may_begin() {
            return turn.reply(request_id, ClientReply::Refused(why));
        }
        let id = self.ids.first_attempt(turn.now.wall_ns);
        self.begin_here(turn, id.clone(), FastBallotRight::Here, Vec::new());
        let results = self.attempts.buffer(turn, &id, writes);
        // Half of a request must not take effect: it is all of its writes or none.
        if let Some(why) = results.iter().find_map(|result| result.as_ref().err()).cloned() {
            self.attempts.end_aborted(turn, &id, why);
            let results = results.into_iter().map(|result| result.and(Err(Refusal::Sibling)));
            return turn.reply(request_id, ClientReply::Written(results.collect()));
        }
        let draft = self.freeze_write_set(turn, &id);
        let asked = turn.pending(request_id);
        self.attempts.wait_for(turn, &id, asked, Wants::Put(results));
        self.send_draft(turn, &id, draft);
    }
}

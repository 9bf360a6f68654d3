//! Ends a chain because one of its steps has given up.
//!
//! The step may have the token of an earlier try, whose id is aborted already. All attempts that can still commit run under the
//! first successor without an outcome, so the abort must reach that one.

use super::role::{Kind, culprit, label};
use super::sealing::id_in_use;
use super::{Function, notes};
use crate::attempt::{Attempt, Found, SUCCESSORS_MAX, Verdict, verdict};
use crate::failure::{invalid, refused};
use crate::plan::{Plan, name_of};
use crate::records::AbortNote;
use crate::task::Task;
use aft_api::ids;
use aft_api::v1::{self, Failure};
use aft_core::TransactionId;
use aft_node::{ClientReply, Event, Refusal, TokenRequest};

/// Each abort of an earlier try uses one successor up. The other half of them stays for retries.
const FOLLOWED_MAX: usize = SUCCESSORS_MAX / 2;

/// Aborts the id of a step's attempt, or else its successor in use. The text is that successor, if it has committed.
pub(crate) async fn abort_by_step(
    task: &Task,
    plan: &Plan,
    attempt: &Attempt,
    function: Option<&Function>,
) -> Result<(Option<String>, Verdict), Failure> {
    let own = attempt.stored.transaction_id();
    let note = AbortNote { failure: failure_of_others(plan.role()), ..AbortNote::default() };
    // No try of a reader follows another one: each has an id of its own.
    let spares_newer_tries = plan.is_cleanup || task.caller.is_read_only();
    match look_up(task, own.clone()).await? {
        Found::Committed(token) => Ok((None, Verdict::Committed(token))),
        Found::Aborted if spares_newer_tries => {
            Ok((None, Verdict::Aborted(refused(&Refusal::SettledAborted))))
        }
        Found::Aborted => {
            let id =
                text_of_id(task, plan, attempt, function).await.ok_or_else(unknown_successors)?;
            abort_successor(task, id, own, note).await
        }
        Found::Open | Found::Running(_) => {
            let note = match text_of_id(task, plan, attempt, function).await {
                Some(id) => note.about(&id),
                None => note,
            };
            Ok((None, notes::abort(task, own, note).await?))
        }
    }
}

/// Aborts the first successor of `id` that has no outcome. `aborted` is `id` as the node names it.
async fn abort_successor(
    task: &Task,
    mut id: String,
    mut aborted: TransactionId,
    note: AbortNote,
) -> Result<(Option<String>, Verdict), Failure> {
    for _ in 0..FOLLOWED_MAX {
        id = ids::successor(&id);
        let stored = task.caller.stored_id(&name_of(&id)?)?;
        let verdict = match look_up(task, stored.clone()).await? {
            Found::Aborted => {
                aborted = stored;
                continue;
            }
            Found::Committed(token) => Verdict::Committed(token),
            Found::Open | Found::Running(_) => {
                // The next try looks only at this note, so it must repeat what the earlier tries have learned.
                let learned = notes::read(task, &aborted).await.unwrap_or_default();
                let note =
                    AbortNote { failure: note.failure, fingerprint: note.fingerprint, ..learned };
                notes::abort(task, stored, note.about(&id)).await?
            }
        };
        return Ok((matches!(verdict, Verdict::Committed(_)).then_some(id), verdict));
    }
    let why = format!(
        "the id of this step and its next {FOLLOWED_MAX} successors are aborted already, and a newer attempt may still commit; \
         to end it, abort a first step under the same id"
    );
    Err(invalid("successors", why))
}

async fn look_up(task: &Task, id: TransactionId) -> Result<Found, Failure> {
    let asked = TokenRequest::LookUp(id);
    match task.ask(|request_id| Event::Token { request_id, asked }).await? {
        ClientReply::Undecided { why: Refusal::Superseded, .. } => Ok(Found::Open),
        answer => Ok(match verdict(answer)? {
            Verdict::Committed(token) => Found::Committed(token),
            Verdict::Aborted(_) => Found::Aborted,
        }),
    }
}

/// What the other steps of the aborted try are told, if the step has a name.
fn failure_of_others(role: Option<&v1::Function>) -> Option<Failure> {
    (Kind::of(role) == Kind::Named).then(|| Failure {
        detail: format!("{} has aborted the transaction; nothing took effect", label(role)),
        culprit: Some(culprit(role)),
        ..refused(&Refusal::SettledAborted)
    })
}

/// The id of an attempt as its first step has given it, from which its successors follow.
async fn text_of_id(
    task: &Task,
    plan: &Plan,
    attempt: &Attempt,
    function: Option<&Function>,
) -> Option<String> {
    if let Some(Function { header, .. }) = function {
        return (!header.is_of_other_owner).then(|| header.id.clone());
    }
    // The door may have forgotten the attempt. Its name still spells the id, unless that is so long that the name is a hash.
    let has_its_name = |id: &String| name_of(id).is_ok_and(|name| name == attempt.name);
    let candidates = [id_in_use(plan, attempt).0, ids::unescaped(attempt.name.as_str())];
    if let Some(id) = candidates.into_iter().find(has_its_name) {
        return Some(id);
    }
    let note = notes::read(task, &attempt.stored.transaction_id()).await?;
    Some(note.long_id).filter(has_its_name)
}

fn unknown_successors() -> Failure {
    let why = "the attempt of this step was aborted before, and the sidecar cannot find the newer attempts of its id, so one of \
               them may still commit; to end it, abort a first step under the same id";
    invalid("successors", why)
}

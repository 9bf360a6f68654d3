//! What follows the failure of a later function: which step has caused it, and what lets the next try succeed.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::ancestry::Ancestry;
use super::lineage::{Lineage, Run};
use super::role::{Kind, culprit, label};
use super::{Function, late_commits, notes, overlaps, read_commits};
use crate::additions::OUT_OF_RANGE;
use crate::attempt::Verdict;
use crate::failure::is_fault_of_program;
use crate::records::{AbortNote, Way};
use crate::task::Task;
use aft_api::ErrorCode;
use aft_api::reserved::TOKENS;
use aft_api::v1::{Culprit, Failure};
use aft_core::Key;
use aft_node::{Isolation, Lifetime, NewValue, Refusal, ValueSource};

/// Branches of a younger transaction have not lost a version. They have disagreed about a commit that was under way.
const LOSES_VERSIONS_FROM: Duration = Duration::from_secs(1);
/// The most keys and steps in a note.
const NAMES_MAX: usize = 1_000;
/// The advice if branches have read different versions from before their moment.
const MET_LATE_COMMIT: &str = "; a commit of another client was still on its way to the store. Run all steps again under the \
                               same id: the retry waits for such commits, for up to 2 seconds";
/// The advice if a branch has left the moment. No further way lets the branches agree, so the user has to act.
const LEFT_MOMENT: &str = "; an earlier attempt has failed in the same way, and a branch had to read a newer version than the \
                           others. If the clients of the steps write what the branches read, or commit hundreds of times \
                           during the chain, give that work a client of its own. Fresh reads, increments and clocks that \
                           differ can have the same effect";

impl Function {
    /// Names the step that has caused a failure, and says so if no run with the same tokens can commit.
    pub(crate) async fn blame(&self, task: &Task, failure: &mut Failure) {
        let lineage = self.lineage();
        if failure.reason == OUT_OF_RANGE {
            return self.blame_adder(&lineage, failure);
        }
        let is_about_reads =
            matches!(failure.error_code(), ErrorCode::Conflict | ErrorCode::Aborted)
                && !has_reason(failure, Refusal::BusySum);
        if !is_about_reads || is_fault_of_program(failure) || failure.key.is_empty() {
            return;
        }
        let mut reader = lineage.first_reader_of(&failure.key);
        // A plan repeats its last call alone if that call is the culprit, which cannot help against an earlier call's read.
        let follows_reads = |run: &Run| {
            let mut earlier = lineage.runs.iter().take_while(|other| !std::ptr::eq(*other, run));
            run.contents.function.as_ref().is_some_and(|role| role.call > 0)
                && earlier.any(Run::has_reads)
        };
        if reader.is_none_or(follows_reads) {
            reader = binding_reader(task, &lineage, &failure.key).await.or(reader);
        }
        let role = reader.map_or(self.role.as_deref(), |run| run.contents.function.as_ref());
        if Kind::of(role) > Kind::Unnamed {
            failure.detail += &format!(" (in the reads of {})", label(role));
        }
        if self.has_met_late_commit(failure) {
            failure.detail += MET_LATE_COMMIT;
        } else if self.header.way == Way::AtMoment && has_reason(failure, Refusal::Fractured) {
            failure.detail += LEFT_MOMENT;
        }
        if reader.is_some() {
            failure.culprit = Some(culprit(role));
        } else if has_reason(failure, Refusal::Fractured) {
            failure.culprit = Some(Culprit::default());
        }
    }

    fn blame_adder(&self, lineage: &Lineage, failure: &mut Failure) {
        let adder = lineage.runs.iter().rfind(|run| run.bounds(&failure.key));
        let role = adder.map_or(self.role.as_deref(), |run| run.contents.function.as_ref());
        if failure.culprit.is_none() && Kind::of(role) > Kind::Unnamed {
            failure.detail += &format!(" (in the additions of {})", label(role));
        }
        failure.culprit.get_or_insert_with(|| culprit(role));
    }

    /// Makes a sum out of its bounds final: a duplicate must not place the order after the customer was told "sold out".
    pub(crate) async fn refuse_for_good(
        &self,
        task: &Task,
        failure: &Failure,
    ) -> Result<Verdict, Failure> {
        let note = AbortNote {
            failure: Some(failure.clone()),
            fingerprint: self.header.fingerprint.clone(),
            ..AbortNote::default()
        };
        notes::abort(task, self.header.stored_id(), note.about(&self.header.id)).await
    }

    /// Does what lets the next try of the transaction succeed, after a request has failed.
    pub(crate) async fn prepare_retry(&self, task: &Task, failure: &Failure) {
        let note = self.note_for_retry(failure);
        // The next try reads its versions so late that they would be collected.
        let waits_long =
            note.as_ref().is_some_and(|note| note.read_delay_ms >= late_commits::LONG_DELAY_MS);
        let beginning = self.header.beginning;
        if let Ok(age) = task.consult(move |now, node| node.age_of(now, beginning)).await
            && (waits_long || has_lacked_version(age, failure))
        {
            keep_versions_for_retry(task, age).await;
        }
        let Some(note) = note else { return };
        if task.caller.is_read_only() {
            return;
        }
        // Without the outcome, the next try only fails as this one did.
        let _ = notes::abort(task, self.header.stored_id(), note.about(&self.header.id)).await;
    }

    /// What the next try must do differently. Only the first step under a successor looks for a note, so a note uses the id up.
    fn note_for_retry(&self, failure: &Failure) -> Option<AbortNote> {
        if !self.chooses_way() {
            return None;
        }
        let same_way = || self.has_met_late_commit(failure).then(|| self.same_way());
        let note = self.other_way(failure).or_else(same_way)?;
        let read_delay_ms = match has_reason(failure, Refusal::Fractured) {
            true => late_commits::next_delay_ms(&self.header),
            false => self.header.read_delay_ms,
        };
        Some(AbortNote { read_delay_ms, ..note })
    }

    /// Whether the sidecar chooses how the next try reads. A plan and Cloudburst know their branches, and choose by themselves.
    fn chooses_way(&self) -> bool {
        let is_owned = self.role.as_ref().is_some_and(|role| role.call > 0 || role.has_siblings);
        self.has_relatives() && !is_owned && !self.lineage().runs.iter().any(Run::knows_siblings)
    }

    /// Whether the branches of this try have preferred the versions at the moment.
    fn branches_have_moment(&self) -> bool {
        let has_names = self.lineage().runs.iter().any(|run| run.kind() == Kind::Named);
        let way = self.header.way;
        let has_read_newest = way == Way::Newest || (has_names && way == Way::Usual);
        !has_read_newest && self.level.in_force() < Isolation::Serializable
    }

    /// Whether branches have disagreed because a commit from before their moment has arrived between their reads.
    fn has_met_late_commit(&self, failure: &Failure) -> bool {
        has_reason(failure, Refusal::Fractured)
            && self.chooses_way()
            && self.branches_have_moment()
            && !self.header.has_several_moments
            && late_commits::explain_disagreement(&self.lineage(), self.header.moment, &failure.key)
    }

    /// The note with which the next try reads as this one has.
    fn same_way(&self) -> AbortNote {
        let lineage = self.lineage();
        AbortNote {
            updated: lineage.updated_keys().to_vec(),
            last_steps: lineage.last_steps().to_vec(),
            ..self.header.way.into()
        }
    }

    /// How the next try must choose its versions, if this one has failed because of its choice.
    ///
    /// Versions at the moment let branches agree, but an update of a busy key then always meets a conflict.
    fn other_way(&self, failure: &Failure) -> Option<AbortNote> {
        let lineage = self.lineage();
        let way = self.header.way;
        // A scan could not keep to the moment on a later page.
        if has_reason(failure, Refusal::Collected) {
            return (way == Way::Usual && self.has_passed_over()).then(|| Way::Newest.into());
        }
        if has_reason(failure, Refusal::Conflict) {
            let is_of_earlier_read = failure.culprit.is_some() && self.header.has_passed_over;
            return (is_of_earlier_read || self.has_passed_over())
                .then(|| after_conflict(way, &lineage, &failure.key));
        }
        let has_disagreed = has_reason(failure, Refusal::Fractured) && !self.branches_have_moment();
        (has_disagreed && self.level.in_force() < Isolation::Serializable)
            .then(|| Way::AtMoment.into())
    }
}

/// Branches that have disagreed before keep the moment. Steps outside of them leave it, or else the updated keys do.
fn after_conflict(way: Way, lineage: &Lineage, key: &str) -> AbortNote {
    let mut updated: BTreeSet<_> = lineage.updated_keys().iter().map(String::as_str).collect();
    let mut last_steps = names_behind_branches(lineage);
    last_steps.extend(names_of_lone_updaters(lineage));
    last_steps.extend(lineage.last_steps().iter().map(String::as_str));
    let is_of_last_step =
        lineage.first_reader_of(key).is_some_and(|run| last_steps.contains(run.name().1));
    let has_cure = is_of_last_step || updated.insert(key);
    if !is_of_last_step {
        updated.extend(overlaps::outdated_updates(lineage).into_iter().map(|(key, _)| key));
    }
    let has_disagreed = way == Way::AtMoment;
    if !has_disagreed || !has_cure || updated.len() + last_steps.len() > NAMES_MAX {
        return Way::Newest.into();
    }
    let [updated, last_steps] =
        [updated, last_steps].map(|names| names.into_iter().map(str::to_owned).collect());
    AbortNote { updated, last_steps, ..way.into() }
}

/// Without the names that a loop has used earlier, too.
fn names_behind_branches(lineage: &Lineage) -> BTreeSet<&str> {
    let (earlier, behind) = lineage.runs.split_at(lineage.end_of_branches());
    let named = behind.iter().filter(|run| run.kind() == Kind::Named);
    let mut names: BTreeSet<_> = named.map(|run| run.name().1).collect();
    earlier.iter().for_each(|run| _ = names.remove(run.name().1));
    names
}

/// The steps without siblings that have updated a key from an old version. Further branches agree on the end of such a step.
fn names_of_lone_updaters(lineage: &Lineage) -> Vec<&str> {
    let Ok(ancestry) = Ancestry::of(lineage) else { return Vec::new() };
    let readers = overlaps::outdated_updates(lineage).into_iter().map(|(_, reader)| reader);
    let lone = readers.filter(|run| !ancestry.has_siblings(*run)).map(|run| &lineage.runs[run]);
    lone.filter(|run| run.kind() == Kind::Named).map(|run| run.name().1).collect()
}

impl Run {
    fn has_reads(&self) -> bool {
        self.contents.read_keys().next().is_some() || !self.contents.listed.is_empty()
    }

    fn bounds(&self, key: &str) -> bool {
        let mut additions = self.contents.additions.iter().filter(|addition| addition.key == key);
        additions.any(|addition| !addition.at_least.is_empty() || !addition.at_most.is_empty())
    }
}

/// An earlier run whose reads rule the newest version of a key out: it has read another key of that commit at an older version.
async fn binding_reader<'a>(task: &Task, lineage: &'a Lineage, key: &str) -> Option<&'a Run> {
    lineage.runs.iter().find(|run| run.has_reads())?;
    let key = Key::parse(key).ok()?;
    let ValueSource::Committed(version) = task.get_one(None, key.clone()).await.ok()?.source else {
        return None;
    };
    let newest = read_commits::whole(task, vec![(key, version)]).await.ok()?.pop()?;
    lineage.runs.iter().find(|run| run.contents.has_read_before(&newest))
}

fn has_reason(failure: &Failure, why: fn(Key) -> Refusal) -> bool {
    failure.reason == why(Key::unknown()).label()
}

/// Whether a transaction of this age may have failed because an old version was collected.
fn has_lacked_version(age: Duration, failure: &Failure) -> bool {
    has_reason(failure, Refusal::Collected)
        || has_reason(failure, Refusal::NoConsistentVersion)
        || (has_reason(failure, Refusal::Fractured) && age >= LOSES_VERSIONS_FROM)
}

/// Makes the sidecars keep old versions for the next try of a transaction in tokens.
async fn keep_versions_for_retry(task: &Task, age: Duration) {
    task.consult(move |now, node| node.keep_versions_for_retry(now, age)).await;
    // No node asks this one before it deletes versions. But after a commit of a stranger, all wait for a transaction's lifetime.
    let node = &task.shared.node;
    if node.shares_store
        && !node.has_peers
        && let Ok(key) = Key::parse(&[TOKENS, "stranger"].concat())
    {
        let value = NewValue { value: Bytes::new(), lifetime: Lifetime::For(node.lifetime_max) };
        if let Err(failure) = task.put(None, vec![(key, value)]).await {
            let why = failure.detail;
            tracing::warn!(
                event = "token.versions_not_kept",
                "cannot ask the other sidecars to keep old versions for a retry: {why}"
            );
        }
    }
}

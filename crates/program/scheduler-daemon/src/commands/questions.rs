//! The replies to `calls`, `versions` and `cancel`, which have a text for people and JSON for programs.

use aft_calls::{CommandReply, CommandState};
use aft_scheduler::{Cancellation, Outcome};
use serde::Serialize;

use super::{Condition, failed, pending, reply};
use crate::insight::facts::{CallFacts, VersionFacts};
use crate::insight::tables::{self, NOT_FOUND};
use crate::insight::{Observer, text};

pub(crate) const CATALOG_UNREAD: &str = "the scheduler has not read the deployments yet, because it has not reached the store through any sidecar";

#[derive(Serialize)]
struct Versions<'a> {
    versions: &'a [VersionFacts],
}

#[derive(Serialize)]
struct Calls<'a> {
    calls: &'a [CallFacts],
}

/// Describes the calls with a name, or all calls if it is empty.
pub(crate) fn calls(observer: &Observer, name: &str) -> CommandReply {
    if name.is_empty() {
        let overview = observer.overview();
        let text = text::of_tables(&tables::of_overview(&overview));
        return with_json(CommandState::Done, text, &overview);
    }
    let found = observer.find(name);
    if found.calls.is_empty() {
        return with_json(CommandState::Failed, NOT_FOUND.to_owned(), &found);
    }
    with_json(CommandState::Done, text::of_found(&found), &found)
}

/// Lists the versions of an application, or of all applications if its name is empty.
pub(crate) fn versions(observer: &Observer, application: &str) -> CommandReply {
    let Some(mut views) = observer.scheduler.versions() else {
        return pending(CATALOG_UNREAD.to_owned());
    };
    if !application.is_empty() {
        views.retain(|view| view.application == application);
        if views.is_empty() {
            let why = format!("no application is deployed under the name '{application:.200}'");
            return failed(text::printable(&why));
        }
    }
    views.sort_by(|left, right| {
        (&left.application, left.number).cmp(&(&right.application, right.number))
    });
    let versions: Vec<VersionFacts> = views.into_iter().map(VersionFacts::from).collect();
    let text = text::of_tables(&[tables::of_versions(&versions)]);
    with_json(CommandState::Done, text, &Versions { versions: &versions })
}

/// Returns what an order to cancel still waits for. The error is the reply.
pub(crate) fn after_cancel(
    observer: &Observer,
    name: &str,
    cancellation: Cancellation,
) -> Result<Condition, Box<CommandReply>> {
    match cancellation {
        Cancellation::Cancelled(stories) | Cancellation::MayCommit(stories) => {
            Ok(Condition::Ended(stories))
        }
        Cancellation::Ambiguous(count) => {
            let stories = observer.scheduler.stories(name);
            let example = stories.first().map_or("", |story| &story.id);
            let why = format!(
                "{count} unfinished calls have this client_id or output key; name one of them by its id, such as {example}"
            );
            Err(failed(text::printable(&why)).into())
        }
        // Of the calls in the history, the operator means the latest one.
        Cancellation::NotFound => Err(match observer.find(name).calls.get(..1) {
            Some(latest) => verdicts(latest).into(),
            None => failed(NOT_FOUND).into(),
        }),
    }
}

/// Says what has become of the calls that the operator has tried to cancel.
pub(super) fn verdicts(calls: &[CallFacts]) -> CommandReply {
    let are_cancelled = calls.iter().all(|call| call.outcome == Some(Outcome::Cancelled));
    let state = if are_cancelled { CommandState::Done } else { CommandState::Failed };
    let lines: Vec<String> = calls.iter().map(text::verdict).collect();
    with_json(state, lines.join("\n"), &Calls { calls })
}

fn with_json(state: CommandState, text: String, facts: &impl Serialize) -> CommandReply {
    match serde_json::to_string_pretty(facts) {
        Ok(json) => CommandReply { json: ascii(&json), ..reply(state, text) },
        Err(why) => failed(why),
    }
}

/// JSON may have the control characters above U+007E as they are, and it is printed to terminals, too.
fn ascii(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for unit in json.encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte @ ..0x7f) => escaped.push(byte.into()),
            _ => escaped.push_str(&format!("\\u{unit:04x}")),
        }
    }
    escaped
}

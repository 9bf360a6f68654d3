//! Ends the attempt of a function in a token.

use prost::Message;

use super::envelope::Envelope;
use super::layout::Layout;
use super::lineage::Lineage;
use super::opening::Header;
use super::record::{Deferred, Ended, Increments, Record};
use super::role::Kind;
use super::secrets::{OVERHEAD_BYTES, Secret};
use super::{Function, notes, side_commits};
use crate::attempt::{Attempt, SUCCESSORS_MAX};
use crate::caller::with_nonce;
use crate::failure::invalid;
use crate::plan::{Plan, name_of};
use crate::records::{AbortNote, Bundle, Sealed, SessionCommit};
use crate::task::{Task, failure_in};
use aft_api::ids;
use aft_api::v1::{self, Failure};
use aft_core::{Timestamp, TransactionId};
use aft_node::{ClientReply, Demands, Event, Packed, SessionToken, TokenRequest};

/// A token of this length fits into a URL or a header.
const CHARS_DEFAULT: usize = 6_000;
/// A hundred tokens of this length fit into the state of AWS Step Functions.
const CHARS_OF_NAMED_STEP: usize = 2_000;
/// The envelope and the name of a bundle always fit into the shortest token.
const CHARS: std::ops::RangeInclusive<usize> = 1_000..=4 << 20;

/// What a request asks of its token.
pub(crate) struct Seal {
    chars_max: Option<usize>,
}

impl Seal {
    pub(crate) fn of(seal: v1::Seal) -> Result<Self, Failure> {
        let chars_max = Some(seal.chars_max as usize).filter(|chars| *chars > 0);
        if let Some(chars_max) = chars_max.filter(|chars| !CHARS.contains(chars)) {
            let (least, most) = CHARS.into_inner();
            let why =
                format!("chars_max is {chars_max}; a token may have {least} to {most} characters");
            return Err(invalid("chars_max", why));
        }
        Ok(Self { chars_max })
    }

    fn chars_max(&self, task: &Task, kind: Kind) -> usize {
        let default = if kind == Kind::Named { CHARS_OF_NAMED_STEP } else { CHARS_DEFAULT };
        // The token must come back in a request.
        let in_request = (task.shared.config.message_bytes_max / 2).max(*CHARS.start());
        self.chars_max.unwrap_or(default).min(in_request)
    }
}

/// Ends an attempt, and returns its token.
pub(crate) async fn seal(
    task: &Task,
    plan: &Plan,
    attempt: &Attempt,
    function: Option<&Function>,
    seal: &Seal,
) -> Result<String, Failure> {
    let role = plan.role();
    let kind = Kind::of(role);
    let first = function.map_or(attempt, |function| &function.header.first);
    let (id, aborted) = id_in_use(plan, attempt);
    let note = match aborted.filter(|_| function.is_none()) {
        Some(aborted) => {
            Box::pin(notes::read(task, &task.caller.stored_id(&aborted)?)).await.unwrap_or_default()
        }
        None => AbortNote::default(),
    };
    // The door forgets additions and merges at the end of the attempt.
    let deferred = Deferred::of(task, &attempt.stored);
    let packed = pack(task, attempt, first).await?;
    let session = further_session(plan, function);
    let beside = plan.side_commits.iter().flat_map(|side_commits| &side_commits.session.tokens);
    let now =
        session.iter().chain(beside).map(|token| token.at).fold(packed.moment, Timestamp::max);
    let side_keys = match function {
        Some(function) => function.keys_beside(task, plan).await,
        None => None,
    };
    let side_keys = side_keys.as_deref().and_then(side_commits::keys_to_hand_on);
    let keeps_moment = session.is_empty() && side_keys.is_some();
    let header = match function {
        Some(function) => later_header(function, id, &packed, keeps_moment, now),
        None => Header {
            first: attempt.clone(),
            id,
            beginning: packed.beginning,
            remember: plan.once.remember,
            fingerprint: plan.once.fingerprint.clone(),
            moment: now,
            has_several_moments: false,
            way: note.next_way(),
            read_delay_ms: note.read_delay_ms,
            has_passed_over: false,
            is_of_other_owner: false,
        },
    };
    let demands = demands_of(plan, function, &packed);
    let mut record = match function {
        Some(function) => function.record(task, packed, deferred)?,
        None => Record::new(
            task,
            &Lineage::default(),
            Ended { role, increments: &Increments::new(), deferred },
            packed,
        )?,
    };
    record.contents.session = session.iter().map(SessionCommit::of).collect();
    record.contents.side_commits =
        plan.side_commits.iter().flat_map(|told| told.commits()).collect();
    record.contents.side_keys = side_keys.unwrap_or_default();
    record.contents.updated = note.updated;
    record.contents.last_steps = note.last_steps;
    let layout = Layout::new(&function.map(Function::lineage).unwrap_or_default(), record);
    text_of(task, &header, &demands, layout, seal.chars_max(task, kind)).await
}

async fn pack(task: &Task, attempt: &Attempt, first: &Attempt) -> Result<Packed, Failure> {
    let asked = TokenRequest::Pack { txn: attempt.stored.clone(), first: first.stored.clone() };
    match task.ask(|request_id| Event::Token { request_id, asked }).await? {
        ClientReply::Packed(packed) => Ok(*packed),
        other => Err(failure_in(other)),
    }
}

/// The session tokens of this function that no earlier function has named.
fn further_session(plan: &Plan, function: Option<&Function>) -> Vec<SessionToken> {
    let earlier = function.map_or(&[][..], |function| &function.session);
    let mut session = Vec::new();
    for token in plan.past.after.iter().chain(&plan.after) {
        if !earlier.contains(token) && !session.contains(token) {
            session.push(token.clone());
        }
    }
    session
}

fn demands_of(plan: &Plan, function: Option<&Function>, packed: &Packed) -> Demands {
    let begins_fresh = plan.is_fresh && function.is_none() && plan.leaves_new_attempt();
    Demands {
        remember: packed.demands.remember.max(plan.once.remember),
        reads_fresh: packed.demands.reads_fresh || begins_fresh,
        ..plan.level.with(&packed.demands).demands()
    }
}

fn later_header(
    function: &Function,
    id: String,
    packed: &Packed,
    keeps_moment: bool,
    now: Timestamp,
) -> Header {
    let mut header = function.header.clone();
    header.has_passed_over |= !packed.passed_over.is_empty();
    if function.is_renamed {
        header.id = id;
    }
    // The later functions must read the commits that this one has named. And after a function without siblings, all of them can
    // agree on a later moment.
    if !keeps_moment || function.is_alone {
        header.moment = header.moment.max(now);
    }
    header
}

/// The id under which an attempt has begun. If that is a successor, also the aborted id before it.
pub(super) fn id_in_use(plan: &Plan, attempt: &Attempt) -> (String, Option<TransactionId>) {
    let given = plan.past.once.as_ref().unwrap_or(&plan.once).id.clone();
    let mut aborted = None;
    for id in std::iter::successors(given, |id| Some(ids::successor(id))).take(SUCCESSORS_MAX) {
        let name = name_of(&id).ok();
        if name.as_ref() == Some(&attempt.name) {
            return (id, aborted);
        }
        aborted = name;
    }
    (attempt.name.to_string(), None)
}

async fn text_of(
    task: &Task,
    header: &Header,
    demands: &Demands,
    mut layout: Layout,
    chars_max: usize,
) -> Result<String, Failure> {
    let first = &header.first;
    let envelope = Envelope {
        attempt: with_nonce(first.name.as_str(), &first.stored),
        node: task.shared.node.address.to_string(),
        id: Some(header.id.clone()).filter(|id| id != first.name.as_str()).unwrap_or_default(),
        isolation: demands.isolation,
    };
    let sealed = without_runs(header, demands, &envelope);
    let secret = Secret::current(task).await?;
    let other_bytes = sealed.encoded_len() + OVERHEAD_BYTES;
    if !layout.fit(task, |bytes| envelope.chars_with(other_bytes + bytes) <= chars_max).await? {
        let why = format!("this transaction needs a token of more than {chars_max} characters");
        return Err(invalid("chars_max", why));
    }
    let Bundle { contents, staged_contents, bundles } = layout.take_all();
    let text = Sealed { contents, staged_contents, bundles, ..sealed }.encode_to_vec();
    Ok(envelope.text(&secret.seal(task, envelope.head(), text)?))
}

fn without_runs(header: &Header, demands: &Demands, envelope: &Envelope) -> Sealed {
    let Header { first, beginning, .. } = header;
    let since_beginning = |time: Timestamp| time.0.wrapping_sub(beginning.at.0).cast_signed();
    let has_owner = first.stored.as_str() != envelope.attempt;
    Sealed {
        began_ns: beginning.at.0,
        as_of_ns: since_beginning(beginning.as_of),
        moment_ns: since_beginning(header.moment),
        history: beginning.history,
        way: header.way.into(),
        read_delay_ms: header.read_delay_ms,
        fingerprint: header.fingerprint.clone(),
        has_passed_over: header.has_passed_over,
        names_level: demands.names_level,
        reads_fresh: demands.reads_fresh,
        remember_ms: u64::try_from(demands.remember.as_millis()).unwrap_or(u64::MAX),
        stored_attempt: if has_owner { first.stored.to_string() } else { String::new() },
        ..Sealed::default()
    }
}

//! Ends the attempt of a function in a token.

use bytes::Bytes;
use prost::Message;

use super::Function;
use super::contents::{shorten_session, texts};
use super::envelope::Envelope;
use super::opening::Header;
use super::secrets::{OVERHEAD_BYTES, Secret};
use super::staging::Stage;
use super::writes::Writes;
use crate::attempt::{Attempt, SUCCESSORS_MAX};
use crate::caller::with_nonce;
use crate::failure::invalid;
use crate::plan::{Plan, name_of};
use crate::records::{Contents, Sealed, SessionCommit, Written};
use crate::task::{Task, failure_in};
use aft_api::v1::{self, Failure};
use aft_api::{ids, reserved};
use aft_core::Timestamp;
use aft_node::{ClientReply, Event, Packed, SessionToken, TokenRequest};

/// A token of this length fits into a URL or a header.
const CHARS_DEFAULT: usize = 6_000;
/// The envelope and the name of staged contents always fit into the shortest token.
const CHARS: std::ops::RangeInclusive<usize> = 1_000..=4 << 20;
/// A value of at most this size stays among the contents. Its name would hardly be shorter.
const SMALL_BYTES_MAX: usize = 128;

/// What a request asks of its token.
pub(crate) struct Seal {
    chars_max: usize,
    insists: bool,
}

impl Seal {
    pub(crate) fn of(seal: v1::Seal) -> Result<Self, Failure> {
        let chars_max = if seal.chars_max == 0 { CHARS_DEFAULT } else { seal.chars_max as usize };
        if !CHARS.contains(&chars_max) {
            let (least, most) = CHARS.into_inner();
            let why =
                format!("chars_max is {chars_max}; a token may have {least} to {most} characters");
            return Err(invalid("chars_max", why));
        }
        Ok(Self { chars_max, insists: seal.insists })
    }
}

/// Ends an attempt, and returns its token. `None` if the attempt stays on this node for an older release.
pub(crate) async fn seal(
    task: &Task,
    plan: &Plan,
    attempt: &Attempt,
    function: Option<&Function>,
    seal: &Seal,
) -> Result<Option<String>, Failure> {
    let first = function.map_or(attempt, |function| &function.header.first);
    let asked = TokenRequest::Pack {
        txn: attempt.stored.clone(),
        first: first.stored.clone(),
        insists: seal.insists,
    };
    let mut packed = match task.ask(|request_id| Event::Token { request_id, asked }).await? {
        ClientReply::Packed(packed) => *packed,
        ClientReply::Continued => return Ok(None),
        other => return Err(failure_in(other)),
    };
    packed.demands.isolation = packed.demands.isolation.max(plan.isolation);
    packed.demands.remember = packed.demands.remember.max(plan.once.remember);
    packed.demands.reads_fresh |= plan.is_fresh && function.is_none() && plan.leaves_new_attempt();
    let session = session_of(plan, function);
    let header = header_of(plan, attempt, function, &packed, &session);
    let own = std::mem::take(&mut packed.writes);
    let writes = match function {
        Some(function) => function.writes_with(task, own)?,
        None => own
            .into_iter()
            .map(|(key, one)| (key.clone(), Written::after(None, None, &key, one)))
            .collect(),
    };
    let secret = Secret::current(task).await?;
    let mut token = Draft::new(task, &header, &packed, &session, writes);
    token.shorten(task, &packed, seal.chars_max).await?;
    let sealed = secret.seal(task, &token.envelope.head(), token.sealed.encode_to_vec())?;
    Ok(Some(token.envelope.text(&sealed)))
}

/// The session tokens of the earlier functions, and then the further ones of this function.
fn session_of(plan: &Plan, function: Option<&Function>) -> Vec<SessionToken> {
    let mut session = function.map(|function| function.session.clone()).unwrap_or_default();
    for token in plan.past.after.iter().chain(&plan.after) {
        if !session.contains(token) {
            session.push(token.clone());
        }
    }
    session
}

fn header_of(
    plan: &Plan,
    attempt: &Attempt,
    function: Option<&Function>,
    packed: &Packed,
    session: &[SessionToken],
) -> Header {
    let seen = session.iter().map(|token| token.at).max().unwrap_or_default();
    let now = packed.moment.max(seen);
    let (id, successors) = id_in_use(plan, attempt);
    let Some(function) = function else {
        return Header {
            first: attempt.clone(),
            id,
            beginning: packed.beginning,
            moment: now,
            prefers_newest: successors % 2 == 1,
            has_passed_over: false,
        };
    };
    let mut header = function.header.clone();
    header.has_passed_over |= packed.has_passed_over;
    if function.is_renamed {
        header.id = id;
    }
    // The later functions must read the commits that this one has named.
    if session.len() > function.session.len() {
        header.moment = header.moment.max(now);
    }
    header
}

/// The id under which an attempt has begun, and how many successors lie between it and the id of its request.
fn id_in_use(plan: &Plan, attempt: &Attempt) -> (String, usize) {
    let given = plan.past.once.as_ref().unwrap_or(&plan.once).id.clone();
    let tried = std::iter::successors(given, |id| Some(ids::successor(id)));
    let found = tried
        .zip(0..SUCCESSORS_MAX)
        .find(|(id, _)| name_of(id).is_ok_and(|name| name == attempt.name));
    found.unwrap_or_else(|| (attempt.name.to_string(), 0))
}

/// A token before it is sealed.
struct Draft {
    envelope: Envelope,
    sealed: Sealed,
}

impl Draft {
    fn new(
        task: &Task,
        header: &Header,
        packed: &Packed,
        session: &[SessionToken],
        writes: Writes,
    ) -> Self {
        let Header { first, beginning, .. } = header;
        let envelope = Envelope {
            attempt: with_nonce(first.name.as_str(), &first.stored),
            node: task.shared.node.address.to_string(),
            id: Some(header.id.clone()).filter(|id| id != first.name.as_str()).unwrap_or_default(),
            isolation: packed.demands.isolation,
        };
        let mut contents = Contents {
            session: session.iter().map(SessionCommit::of).collect(),
            writes: writes.into_values().collect(),
            guarded: texts(&packed.demands.guarded),
            lost: packed.lost.iter().map(ToString::to_string).collect(),
            ..Contents::of(&packed.reads)
        };
        // The node of the next function probably knows the commit, unless that node follows no log.
        let node = &task.shared.node;
        let factor = if node.is_ephemeral { 8 } else { 1 };
        contents.set_commits(&packed.reads, node.told_keys_max * factor);
        let since_beginning = |time: Timestamp| time.0.wrapping_sub(beginning.at.0).cast_signed();
        let has_owner = first.stored.as_str() != envelope.attempt;
        let sealed = Sealed {
            began_ns: beginning.at.0,
            as_of_ns: since_beginning(beginning.as_of),
            moment_ns: since_beginning(header.moment),
            history: beginning.history,
            contents: Some(contents),
            staged_contents: Vec::new(),
            prefers_newest: header.prefers_newest,
            has_passed_over: header.has_passed_over,
            reads_fresh: packed.demands.reads_fresh,
            remember_ms: u64::try_from(packed.demands.remember.as_millis()).unwrap_or(u64::MAX),
            stored_attempt: if has_owner { first.stored.to_string() } else { String::new() },
        };
        Self { envelope, sealed }
    }

    fn fits(&self, chars_max: usize) -> bool {
        self.envelope.chars_with(self.sealed.encoded_len() + OVERHEAD_BYTES) <= chars_max
    }

    fn contents(&mut self) -> &mut Contents {
        self.sealed.contents.get_or_insert_default()
    }

    /// Makes the token fit, by the means that cost the fewest round trips.
    async fn shorten(
        &mut self,
        task: &Task,
        packed: &Packed,
        chars_max: usize,
    ) -> Result<(), Failure> {
        if self.fits(chars_max) {
            return Ok(());
        }
        shorten_session(&mut self.contents().session);
        if self.fits(chars_max) {
            return Ok(());
        }
        let whole = self.contents().commits.clone();
        self.contents().set_commits(&packed.reads, 0);
        if self.fits(chars_max) {
            return Ok(());
        }
        self.contents().commits = whole;
        let mut stage = Stage::new(task)?;
        for written in self.contents().writes.iter_mut().filter(|written| is_worth_staging(written))
        {
            written.staged = Some(stage.add(std::mem::take(&mut written.value)));
        }
        if !self.fits(chars_max) {
            let contents = self.sealed.contents.take().unwrap_or_default();
            self.sealed.staged_contents =
                stage.add_in_pieces(Bytes::from(contents.encode_to_vec()));
        }
        if !self.fits(chars_max) {
            let why = format!("this transaction needs a token of more than {chars_max} characters");
            return Err(invalid("chars_max", why));
        }
        stage.store(task).await
    }
}

/// Each put asks whether its key has a content type, and a join adds to counters. So both stay among the contents.
fn is_worth_staging(written: &Written) -> bool {
    written.value.len() > SMALL_BYTES_MAX
        && !written.is_counter()
        && !written.key.starts_with(reserved::TYPES)
}

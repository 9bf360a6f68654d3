//! Opens the tokens of a request, and finds all that their contents only name.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use super::contents::{Commits, keys};
use super::envelope::Envelope;
use super::function::keep_versions_for_retry;
use super::read_commits::commits_in;
use super::secrets::unseal;
use super::writes::Writes;
use super::{foreign, staging};
use crate::Caller;
use crate::attempt::Attempt;
use crate::config::NAMES_MAX;
use crate::failure::{invalid, mismatch, refused, too_large};
use crate::records::{Contents, Sealed};
use crate::task::Task;
use aft_api::ErrorCode;
use aft_api::v1::Failure;
use aft_core::{AttemptId, Key, Timestamp};
use aft_node::{Beginning, Demands, PackedReads, Refusal, SessionToken};

/// The most tokens that one function joins.
const TOKENS_MAX: usize = 16_384;

/// The tokens of a request. They are of one try, and still sealed.
pub(crate) struct Tokens(Vec<(Envelope, Vec<u8>)>);

/// What all tokens of a try say alike, or what a join makes of it.
#[derive(Clone)]
pub(super) struct Header {
    /// The first attempt.
    pub(super) first: Attempt,
    /// The transaction id in use.
    pub(super) id: String,
    pub(super) beginning: Beginning,
    pub(super) moment: Timestamp,
    pub(super) prefers_newest: bool,
    pub(super) has_passed_over: bool,
}

/// The contents of the tokens of a request.
pub(crate) struct Opened {
    pub(super) header: Header,
    pub(crate) demands: Demands,
    pub(crate) session: Vec<SessionToken>,
    pub(super) reads: Vec<PackedReads>,
    pub(super) writes: Vec<Writes>,
    pub(super) lost: Option<Key>,
    /// Whether this node has made one of the tokens.
    pub(crate) is_from_here: bool,
}

impl Tokens {
    pub(crate) fn parse(texts: &[String]) -> Result<Self, Failure> {
        if texts.len() > TOKENS_MAX {
            let why = format!("a function joins at most {TOKENS_MAX} tokens");
            return Err(too_large("too_many_tokens", why));
        }
        let parse = |text: &String| Envelope::parse(text).filter(|(_, sealed)| !sealed.is_empty());
        let why =
            "this is not the token of a function; use the `next_token` of the function before";
        let tokens: Option<Vec<_>> = texts.iter().map(parse).collect();
        let tokens = tokens.filter(|tokens| !tokens.is_empty());
        let tokens = tokens.ok_or_else(|| invalid("token", why))?;
        if tokens.windows(2).any(|pair| pair[0].0.attempt != pair[1].0.attempt) {
            return Err(of_two_transactions());
        }
        Ok(Self(tokens))
    }

    /// About the memory of the tokens.
    pub(crate) fn bytes(&self) -> usize {
        self.0.iter().map(|(_, sealed)| sealed.len()).sum()
    }

    /// The first attempt of the try, also if the tokens are too old to be opened.
    pub(crate) async fn first_attempt(&self, task: &Task) -> Option<Attempt> {
        let (envelope, sealed) = self.0.first()?;
        let sealed = Sealed::decode(unseal(task, &envelope.head(), sealed).await.ok()?).ok()?;
        first_attempt(&task.caller, envelope, &sealed).ok()
    }

    /// `meets_reads`: the tokens are for an attempt that may have read something else.
    pub(crate) async fn open(&self, task: &Task, meets_reads: bool) -> Result<Opened, Failure> {
        let mut opened: Option<Opened> = None;
        let mut all = Vec::new();
        for (envelope, sealed) in &self.0 {
            let text = unseal(task, &envelope.head(), sealed).await?;
            let sealed = Sealed::decode(text).map_err(|_| foreign())?;
            let opened = match &mut opened {
                Some(opened) => opened,
                None => opened.insert(Opened::first(task, envelope, &sealed).await?),
            };
            opened.add_header(task, envelope, &sealed);
            all.push(sealed);
        }
        let mut opened = opened.ok_or_else(mismatch)?;
        let all = contents_of(task, all).await?;
        let commits = commits_in(task, &all, meets_reads).await;
        if let Err(failure) = &commits {
            let age = task.now().wall_ns.saturating_sub(opened.header.beginning.at.0);
            keep_versions_for_retry(task, Duration::from_nanos(age), failure).await;
        }
        let commits = commits?;
        for contents in all {
            opened.add_contents(contents, &commits).ok_or_else(foreign)?;
        }
        if opened.session.len() > NAMES_MAX {
            return Err(refused(&Refusal::TooManyRequiredCommits { max: NAMES_MAX }));
        }
        Ok(opened)
    }
}

pub(super) fn of_two_transactions() -> Failure {
    invalid("token", "these tokens are of two transactions; join only the branches of one try")
}

impl Opened {
    /// Begins with the first token. Refuses a transaction that is too old, or that belongs to another owner.
    async fn first(task: &Task, envelope: &Envelope, sealed: &Sealed) -> Result<Self, Failure> {
        let beginning = Beginning {
            at: Timestamp(sealed.began_ns),
            as_of: Timestamp(sealed.began_ns.wrapping_add_signed(sealed.as_of_ns)),
            history: sealed.history,
        };
        let first = first_attempt(&task.caller, envelope, sealed)?;
        let age = task.consult(move |now, node| node.age_of(now, beginning)).await;
        age.map_err(|why| refused(&why))?;
        let is_told = !envelope.id.is_empty() && first.name.as_str() == name_in(envelope);
        let header = Header {
            id: if is_told { envelope.id.clone() } else { first.name.to_string() },
            first,
            beginning,
            moment: Timestamp(0),
            prefers_newest: sealed.prefers_newest,
            has_passed_over: false,
        };
        Ok(Self {
            header,
            demands: Demands::default(),
            session: Vec::new(),
            reads: Vec::new(),
            writes: Vec::new(),
            lost: None,
            is_from_here: false,
        })
    }

    fn add_header(&mut self, task: &Task, envelope: &Envelope, sealed: &Sealed) {
        let Self { header, demands, .. } = self;
        let moment = Timestamp(sealed.began_ns.wrapping_add_signed(sealed.moment_ns));
        header.moment = header.moment.max(moment);
        header.has_passed_over |= sealed.has_passed_over;
        demands.isolation = demands.isolation.max(envelope.isolation);
        demands.reads_fresh |= sealed.reads_fresh;
        demands.remember = demands.remember.max(Duration::from_millis(sealed.remember_ms));
        self.is_from_here |= *envelope.node == *task.shared.node.address;
    }

    fn add_contents(&mut self, contents: Contents, commits: &Commits) -> Option<()> {
        for commit in &contents.session {
            let token = commit.token()?;
            if !self.session.contains(&token) {
                self.session.push(token);
            }
        }
        self.demands.guarded.extend(keys(&contents.guarded)?);
        self.lost = self.lost.take().or(Key::parse(&contents.lost).ok());
        self.reads.push(contents.reads(commits)?);
        let writes = contents.writes.into_iter().map(|one| Some((Key::parse(&one.key).ok()?, one)));
        self.writes.push(writes.collect::<Option<_>>()?);
        Some(())
    }

    /// The first attempt of the try.
    pub(crate) fn first_attempt(&self) -> &Attempt {
        &self.header.first
    }

    /// The transaction id in use.
    pub(crate) fn id(&self) -> &str {
        &self.header.id
    }
}

fn name_in(envelope: &Envelope) -> &str {
    envelope.attempt.split('.').next().unwrap_or_default()
}

/// The first attempt as this caller names it. A caller with an owner reaches only the transactions of that owner.
fn first_attempt(
    caller: &Caller,
    envelope: &Envelope,
    sealed: &Sealed,
) -> Result<Attempt, Failure> {
    let shown = AttemptId::parse(&envelope.attempt).map_err(|_| foreign())?;
    let stored = AttemptId::parse(&sealed.stored_attempt).unwrap_or_else(|_| shown.clone());
    if caller.owner().is_none() {
        return Ok(Attempt { name: stored.transaction_id(), stored });
    }
    if caller.stored_attempt(shown.clone())? != stored {
        let why = "the transaction in this token belongs to another owner";
        return Err(Failure::new(ErrorCode::Forbidden, "owner", why));
    }
    Ok(Attempt { name: shown.transaction_id(), stored })
}

/// The contents of each token. Those that wait in the store come in one read.
async fn contents_of(task: &Task, all: Vec<Sealed>) -> Result<Vec<Contents>, Failure> {
    let wanted: Vec<_> = all.iter().flat_map(|sealed| sealed.staged_contents.clone()).collect();
    let mut pieces = staging::fetch(task, &wanted).await?.into_iter();
    let contents_of = |sealed: Sealed| {
        let own: Vec<_> = pieces.by_ref().take(sealed.staged_contents.len()).collect();
        let staged = || Contents::decode(Bytes::from(own.concat())).map_err(|_| foreign());
        sealed.contents.map_or_else(staged, Ok)
    };
    all.into_iter().map(contents_of).collect()
}

//! Opens the tokens of a request, and finds all that their contents only name.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use xxhash_rust::xxh3::Xxh3;

use super::contents::keys;
use super::envelope::Envelope;
use super::lineage::Lineage;
use super::loading::Loader;
use super::role::Kind;
use super::secrets::unseal;
use super::{foreign, overlaps, side_commits};
use crate::Caller;
use crate::attempt::Attempt;
use crate::config::NAMES_MAX;
use crate::failure::{invalid, mismatch, refused, too_large};
use crate::records::{Bundle, Sealed, Way};
use crate::task::Task;
use aft_api::ErrorCode;
use aft_api::v1::Failure;
use aft_core::{AttemptId, Timestamp, TransactionId};
use aft_node::{Beginning, Demands, Refusal, SessionToken};

/// The most tokens that one function joins.
const TOKENS_MAX: usize = 16_384;

/// The tokens of a request. They are of one id, and still sealed.
pub(crate) struct Tokens(Vec<(Envelope, Vec<u8>)>);

/// What all tokens of a try say alike, or what a join makes of it.
#[derive(Clone)]
pub(crate) struct Header {
    /// The first attempt.
    pub(crate) first: Attempt,
    /// The transaction id in use.
    pub(crate) id: String,
    pub(crate) beginning: Beginning,
    /// The least time for which the id protects, as the tokens tell it.
    pub(crate) remember: Duration,
    /// The fingerprint with which the first function has begun.
    pub(crate) fingerprint: Bytes,
    pub(super) moment: Timestamp,
    /// Whether the joined branches have ended with different moments. `moment` is then the latest one.
    pub(super) has_several_moments: bool,
    pub(super) way: Way,
    /// The reads at the moment wait until this long after it, for [late commits](super::late_commits).
    pub(super) read_delay_ms: u32,
    /// Whether an earlier function has passed over a newer version because of the moment.
    pub(super) has_passed_over: bool,
    /// Whether a caller without an owner has taken the token of an owner. It cannot derive that owner's successors of the id.
    pub(super) is_of_other_owner: bool,
}

/// The contents of the tokens of a request.
pub(crate) struct Opened {
    pub(crate) header: Header,
    pub(crate) demands: Demands,
    pub(crate) session: Vec<SessionToken>,
    pub(super) lineage: Arc<Lineage>,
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
        if tokens.windows(2).any(|pair| name_in(&pair[0].0) != name_in(&pair[1].0)) {
            return Err(of_two_transactions());
        }
        Ok(Self(tokens))
    }

    /// About the memory of the tokens.
    pub(crate) fn bytes(&self) -> usize {
        self.0.iter().map(|(_, sealed)| sealed.len()).sum()
    }

    /// The header of the try, also if the tokens are too old to be opened.
    pub(crate) async fn header(&self, task: &Task) -> Option<Header> {
        let (envelope, sealed) = self.0.first()?;
        let sealed = decrypt(task, envelope, sealed).await.ok()?;
        Header::of(&task.caller, envelope, &sealed).ok()
    }

    pub(crate) async fn open(&self, task: &Task) -> Result<Opened, Failure> {
        self.open_with(task, Loader::new(task)).await
    }

    /// Opens the tokens one by one, so that only one copy of what they share is in memory. `loader` may have further runs.
    pub(super) async fn open_with(
        &self,
        task: &Task,
        mut loader: Loader<'_>,
    ) -> Result<Opened, Failure> {
        let has_only_tokens = loader.is_empty();
        let mut opened: Option<Opened> = None;
        for (envelope, sealed) in &self.0 {
            let sealed = decrypt(task, envelope, sealed).await?;
            let header = Header::of(&task.caller, envelope, &sealed)?;
            let opened = match &mut opened {
                Some(opened) => opened,
                None => opened.insert(Opened::new(task, header.clone()).await?),
            };
            if header.first.stored != opened.header.first.stored {
                return Err(of_two_tries(&loader.finish().await?));
            }
            opened.add_header(task, envelope, &header);
            opened.demands.names_level |= sealed.names_level;
            opened.demands.reads_fresh |= sealed.reads_fresh;
            let Sealed { contents, staged_contents, bundles, .. } = sealed;
            loader.add_token(Bundle { contents, staged_contents, bundles })?;
        }
        let lineage = match has_only_tokens {
            true => loader.finish_shared(|| self.hash()).await?,
            false => Arc::new(loader.finish().await?),
        };
        opened.ok_or_else(mismatch)?.with_lineage(lineage)
    }

    /// No client can choose this hash, once the seals of the tokens are checked.
    fn hash(&self) -> u128 {
        let mut hash = Xxh3::new();
        self.0.iter().for_each(|(_, sealed)| hash.update(sealed));
        hash.digest128()
    }
}

async fn decrypt(task: &Task, envelope: &Envelope, sealed: &[u8]) -> Result<Sealed, Failure> {
    let text = unseal(task, envelope.head(), sealed).await?;
    Sealed::decode(text).map_err(|_| foreign())
}

pub(super) fn of_two_transactions() -> Failure {
    invalid("token", "these tokens are of two transactions; join only the branches of one try")
}

/// Two tries under one id come from two runs of the first function.
fn of_two_tries(lineage: &Lineage) -> Failure {
    let first = lineage.runs.first().filter(|first| first.kind() == Kind::Named);
    first.map_or_else(of_two_transactions, overlaps::duplicate)
}

impl Header {
    /// Refuses a transaction that belongs to another owner.
    fn of(caller: &Caller, envelope: &Envelope, sealed: &Sealed) -> Result<Self, Failure> {
        let after_beginning = |offset_ns| Timestamp(sealed.began_ns.wrapping_add_signed(offset_ns));
        let first = first_attempt(caller, envelope, sealed)?;
        let is_told = !envelope.id.is_empty() && first.name.as_str() == name_in(envelope);
        Ok(Self {
            id: if is_told { envelope.id.clone() } else { first.name.to_string() },
            first,
            beginning: Beginning {
                at: Timestamp(sealed.began_ns),
                as_of: after_beginning(sealed.as_of_ns),
                history: sealed.history,
            },
            remember: Duration::from_millis(sealed.remember_ms),
            fingerprint: sealed.fingerprint.clone(),
            moment: after_beginning(sealed.moment_ns),
            has_several_moments: false,
            way: sealed.way(),
            read_delay_ms: sealed.read_delay_ms,
            has_passed_over: sealed.has_passed_over,
            is_of_other_owner: caller.owner().is_none() && !sealed.stored_attempt.is_empty(),
        })
    }

    /// The id in use, as the node names it.
    pub(crate) fn stored_id(&self) -> TransactionId {
        self.first.stored.transaction_id()
    }
}

impl Opened {
    /// Begins with the first token. Refuses a transaction that is too old, before it looks for stages that have expired.
    async fn new(task: &Task, header: Header) -> Result<Self, Failure> {
        let beginning = header.beginning;
        let age = task.consult(move |now, node| node.age_of(now, beginning)).await;
        age.map_err(|why| refused(&why))?;
        Ok(Self {
            header,
            demands: Demands::default(),
            session: Vec::new(),
            lineage: Arc::default(),
            is_from_here: false,
        })
    }

    fn add_header(&mut self, task: &Task, envelope: &Envelope, further: &Header) {
        let Self { header, demands, .. } = self;
        header.has_several_moments |= header.moment != further.moment;
        header.moment = header.moment.max(further.moment);
        header.has_passed_over |= further.has_passed_over;
        demands.isolation = demands.isolation.max(envelope.isolation);
        demands.remember = demands.remember.max(further.remember);
        self.is_from_here |= *envelope.node == *task.shared.node.address;
    }

    /// What the clients of earlier functions have committed beside the transaction.
    pub(crate) fn side_commits(&self) -> Result<Vec<SessionToken>, Failure> {
        side_commits::commits_in(&self.lineage)
    }

    fn with_lineage(mut self, lineage: Arc<Lineage>) -> Result<Self, Failure> {
        for commit in lineage.contents().flat_map(|contents| &contents.session) {
            let token = commit.token().ok_or_else(foreign)?;
            if !self.session.contains(&token) {
                self.session.push(token);
            }
            if self.session.len() > NAMES_MAX {
                return Err(refused(&Refusal::TooManyRequiredCommits { max: NAMES_MAX }));
            }
        }
        self.demands
            .guarded
            .extend(keys(lineage.contents().flat_map(|contents| &contents.guarded))?);
        Ok(Self { lineage, ..self })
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

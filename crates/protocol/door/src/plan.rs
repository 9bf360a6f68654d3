//! Checks a request, before anything of it is done.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::attempt::{Attempt, READER, SUCCESSORS_MAX};
use crate::caller::read_only;
use crate::config::{NAMES_MAX, REMEMBER_MAX, RESULT_BYTES_MAX, WAIT_MAX};
use crate::dag::{Function, Seal, Session, SideCommits, Tokens, check_role};
use crate::failure::{invalid, refused, too_large};
use crate::level::Level;
use crate::steps::{Step, Steps};
use crate::task::{Shared, Task};
use crate::{Caller, futures, locks, once, queue, remembered, tokens, watch};
use aft_api::v1::transact_request::End as Ending;
use aft_api::v1::{self, Failure, ResultFormat, StoredResult, TransactRequest};
use aft_api::{ErrorCode, ids};
use aft_core::{AttemptId, Key, TransactionId, abbreviated};
use aft_node::{Address, Isolation, Refusal, SessionToken};

const SCOPE_BYTES_MAX: usize = 256;
const OPERATION_BYTES_MAX: usize = 1_024;
/// A record has one byte for the length.
const FINGERPRINT_BYTES_MAX: usize = 255;

/// A request that is valid and allowed.
pub(crate) struct Plan {
    pub(crate) target: Target,
    pub(crate) steps: Vec<Step>,
    /// About the memory of the steps.
    pub(crate) bytes: usize,
    pub(crate) end: End,
    pub(crate) once: Arc<Once>,
    pub(crate) level: Level,
    pub(crate) after: Vec<SessionToken>,
    /// Whether the node can read all commits of `after`.
    pub(crate) is_caught_up: bool,
    pub(crate) wants_id: bool,
    /// The reads must see all acknowledged commits.
    pub(crate) is_fresh: bool,
    /// The node has not read the log within the request's `lag_max_ms`.
    pub(crate) is_lagging: bool,
    /// The request asks whether the reasons of a failure stand.
    pub(crate) confirms: bool,
    /// The request aborts because the function has failed, and not because it has decided to.
    pub(crate) is_cleanup: bool,
    /// For how long the client has held the beginning back.
    pub(crate) age: Duration,
    pub(crate) resume: Option<Resume>,
    pub(crate) side_commits: Option<Box<SideCommits>>,
    /// The request's `function`.
    pub(crate) role: Option<Arc<v1::Function>>,
    pub(crate) past: Past,
}

/// The earlier functions after which a request goes on.
pub(crate) struct Resume {
    pub(crate) tokens: Tokens,
    /// No function runs in parallel to this one.
    pub(crate) is_alone: bool,
    /// The client's own commits.
    pub(crate) session: Session,
}

/// What the earlier requests of a running attempt have left for its token.
#[derive(Default, Clone)]
pub(crate) struct Past {
    /// What the request that began has said of the work.
    pub(crate) once: Option<Arc<Once>>,
    /// The session tokens of the earlier requests.
    pub(crate) after: Vec<SessionToken>,
    /// `None` unless the attempt has begun with tokens.
    pub(crate) function: Option<Arc<Function>>,
    /// The `function` of the request that began.
    pub(crate) role: Option<Arc<v1::Function>>,
}

/// What a request is about.
pub(crate) enum Target {
    /// The node can do the steps as a transaction of their own.
    Lone,
    /// A new attempt. It waits this long for a duplicate.
    New(Duration),
    /// A new attempt that goes on after tokens, under their id.
    Resumed,
    Running {
        attempt: Attempt,
        from_node: Option<Address>,
    },
    Outcome {
        keep_open: bool,
    },
    LateResult(StoredResult),
    /// The plain value of a future.
    Future(Key, Bytes),
    Queue(queue::Request),
    Lock(locks::Request),
    Watch(watch::Request),
}

pub(crate) enum End {
    None,
    Commit(Commit),
    Abort {
        /// Only this run of a function ends.
        keeps_open: bool,
    },
    /// Without a seal, the attempt stays on this node.
    HandOn(Option<Seal>),
}

#[derive(Default)]
pub(crate) struct Commit {
    pub(crate) result: StoredResult,
    pub(crate) nodes: Vec<Address>,
    pub(crate) is_repeated: bool,
    /// The tokens of parallel functions.
    pub(crate) tokens: Option<Tokens>,
}

/// The work that takes effect once.
#[derive(Default, Clone)]
pub(crate) struct Once {
    /// The id in its scope. `None` for a new id.
    pub(crate) id: Option<String>,
    pub(crate) is_generated: bool,
    pub(crate) operation: String,
    pub(crate) fingerprint: Bytes,
    /// The digests of the steps and a few words about them, if the request is the whole work.
    pub(crate) steps: Option<(once::Digests, String)>,
    /// The least time for which the id protects. Zero for the retry window.
    pub(crate) remember: Duration,
}

impl Once {
    fn of(once: v1::Once) -> Result<Self, Failure> {
        let v1::Once { id, scope, operation, fingerprint, is_generated, remember_ms } = once;
        for (name, bytes, max) in [
            ("scope", scope.len(), SCOPE_BYTES_MAX),
            ("operation", operation.len(), OPERATION_BYTES_MAX),
            ("fingerprint", fingerprint.len(), FINGERPRINT_BYTES_MAX),
        ] {
            if bytes > max {
                let why = format!("the {name} has {bytes} bytes, at most {max} are allowed");
                return Err(invalid(name, why));
            }
        }
        let id = match (id.is_empty(), scope.is_empty()) {
            (true, true) => None,
            (true, false) => return Err(invalid("scope", "a scope needs an id")),
            (false, is_bare) => {
                name_of(&id)?;
                Some(if is_bare { id } else { ids::scoped(&scope, &id) })
            }
        };
        let remember = Duration::from_millis(remember_ms);
        if remember > REMEMBER_MAX {
            let why = format!("remember_ms is {remember_ms}; at most 366 days are allowed");
            return Err(invalid("remember", why));
        }
        if !remember.is_zero() && (id.is_none() || is_generated) {
            return Err(invalid("remember", "remember needs an id that the caller has chosen"));
        }
        // A slice would keep the whole request in memory for as long as the attempt runs.
        let fingerprint = Bytes::copy_from_slice(&fingerprint);
        Ok(Self { id, is_generated, operation, fingerprint, steps: None, remember })
    }

    /// The work of a running attempt, from what its `first` request and a `later` one say.
    pub(crate) fn continued(first: Option<&Arc<Self>>, later: Arc<Self>) -> Arc<Self> {
        match first {
            Some(first) if !later.names_work() => first.clone(),
            // The later request may have a successor as its id, and a late retry will come with the first id.
            Some(first) if !first.remember.is_zero() => {
                let id = first.id.clone();
                Arc::new(Self { id, remember: first.remember, ..Self::clone(&later) })
            }
            _ => later,
        }
    }

    /// Refuses an id that is not that of a running attempt. Only a beginning can give an attempt its id.
    pub(crate) fn check_late_id(&self, attempt: &Attempt) -> Result<(), Failure> {
        let Some(id) = self.chosen_id() else { return Ok(()) };
        let name = attempt.name.as_str();
        // The chain would compute a successor, which takes a hash, before it gives its first id.
        if id == name {
            return Ok(());
        }
        let chain = std::iter::successors(Some(id.to_owned()), |id| Some(ids::successor(id)));
        let is_its_id = |id: String| id == name || name_of(&id).is_ok_and(|id| id == attempt.name);
        if chain.take(SUCCESSORS_MAX).any(is_its_id) {
            return Ok(());
        }
        let why = "the attempt has begun under another id, so this id would not protect the work; send the id with the request that begins";
        Err(invalid("late_id", why))
    }

    /// Whether the commit must store something about this work, beside its result.
    pub(crate) fn names_work(&self) -> bool {
        let is_named = !self.operation.is_empty() || !self.fingerprint.is_empty();
        is_named || self.steps.is_some() || !self.remember.is_zero()
    }

    /// The id, if a caller has chosen it. Other requests may then have the same one.
    pub(crate) fn chosen_id(&self) -> Option<&str> {
        self.id.as_deref().filter(|_| !self.is_generated)
    }
}

pub(crate) fn name_of(id: &str) -> Result<TransactionId, Failure> {
    TransactionId::of(id).map_err(|why| invalid("id", why))
}

impl Plan {
    pub(crate) fn of(
        mut request: TransactRequest,
        caller: &Caller,
        shared: &Shared,
    ) -> Result<Self, Failure> {
        let mut once = Once::of(request.once.take().unwrap_or_default())?;
        let mut target = target(&mut request, &once, caller, shared)?;
        let is_own = matches!(target, Target::Lone);
        let end = End::of(&mut request, is_own, shared)?;
        let resume = request.resume.take().map(|resume| Resume::of(&resume, &target, caller));
        let resume = resume.transpose()?;
        if resume.is_some() && matches!(end, End::HandOn(None)) {
            return Err(unsealed_hand_on());
        }
        let is_whole = matches!((&target, &end), (Target::Lone | Target::New(_), End::Commit(_)));
        let digest = (is_whole && once.chosen_id().is_some()).then(|| once::digest(&request.steps));
        let (steps, mut bytes) =
            Steps::new(caller, shared, request.reserved).check(request.steps)?;
        bytes += resume.as_ref().map_or(0, |resume| resume.tokens.bytes());
        if let Some(first) = steps.first() {
            once.steps = digest.map(|digest| (digest, first.summary()));
        }
        let level = Level::of(request.isolation, &steps, shared)?;
        // Only the commit of an attempt lets the store check reads.
        let checks_reads =
            level.in_force() == Isolation::Serializable && steps.iter().any(Step::reads);
        if is_own && (once.id.is_some() || checks_reads || !Step::need_no_attempt(&steps)) {
            target = Target::New(Duration::ZERO);
        }
        if request.is_future {
            target = futures::target(&target, &steps, shared)?;
        }
        // The later requests of an attempt inherit the time from its beginning.
        if matches!(target, Target::New(_)) {
            once.remember = once.remember.max(remembered::default_time(&once, &shared.config));
        }
        // A caller that may only read runs under an id of its own.
        if let Target::Running { attempt, .. } = &target
            && !caller.is_read_only()
        {
            once.check_late_id(attempt)?;
        }
        let can_confirm =
            matches!((&target, &end), (Target::Running { .. }, End::None | End::Abort { .. }));
        if request.confirm && !(can_confirm && steps.is_empty()) {
            let why = "confirm needs an attempt, and takes no step and no end but abort";
            return Err(invalid("request", why));
        }
        if let Target::Running { attempt, .. } = &target
            && matches!(end, End::Commit(_) | End::Abort { .. })
            && caller.is_read_only()
            && !attempt.name.as_str().starts_with(READER)
        {
            return Err(read_only());
        }
        // At this level, no guard would notice that the kept lifetime is that of an outdated version.
        let needs_latest =
            level.asked == Isolation::ReadAtomic && steps.iter().any(Step::keeps_lifetime);
        let is_fenced = steps.iter().any(|step| matches!(step, Step::Fence(_)));
        let plan = Self {
            level,
            after: session(&request.after)?,
            target,
            steps,
            bytes,
            end,
            once: Arc::new(once),
            is_caught_up: false,
            wants_id: request.wants_id,
            is_fresh: request.fresh || needs_latest || is_fenced,
            is_lagging: false,
            confirms: request.confirm,
            is_cleanup: request.is_cleanup || request.confirm,
            age: Duration::from_millis(request.age_ms.into()),
            resume,
            side_commits: request.side_commits.map(SideCommits::of).transpose()?.map(Box::new),
            role: request.function.map(Arc::new),
            past: Past::default(),
        };
        check_role(&plan)?;
        Ok(plan)
    }

    /// Raises the level of a named step that takes a lock. The earlier steps have read without that lock, and bind later reads to old
    /// versions. So only guards on all reads show that the chain has seen the commits of earlier holders.
    /// Calls of a plan and other functions without a name keep a level that the user has chosen, and then get a warning.
    pub(crate) fn guard_reads_before_lock(&mut self) -> Option<v1::Warning> {
        let is_later_step = self.resume.is_some() || self.past.function.is_some();
        if !is_later_step || !self.steps.iter().any(|step| matches!(step, Step::Fence(_))) {
            return None;
        }
        let is_named_step = self.role().is_some_and(|role| !role.name.is_empty() && role.call == 0);
        // The default level would not check the reads of a transaction that writes nothing.
        if is_named_step || self.level.in_force() == Isolation::SerializableIfWriting {
            self.level.asked = Isolation::Serializable;
        }
        let detail = "if earlier steps have read without the lock, this one may miss the commits of earlier holders: give it a name";
        (self.level.in_force() < Isolation::Serializable).then(|| v1::Warning {
            reason: "late_fence".to_owned(),
            detail: detail.to_owned(),
            key: String::new(),
        })
    }

    /// The function of a chain that the attempt is.
    pub(crate) fn role(&self) -> Option<&v1::Function> {
        self.past.role.as_deref().or(self.role.as_deref())
    }

    /// Whether a request names session tokens after its attempt has begun.
    pub(crate) fn has_late_session(&self) -> bool {
        matches!(self.target, Target::Running { .. }) && !self.after.is_empty()
    }

    /// Whether the request begins and commits.
    pub(crate) fn is_whole(&self) -> bool {
        matches!((&self.target, &self.end), (Target::New(_), End::Commit(_)))
    }

    /// The key of a request that only adds to it, if the store lets such requests follow each other without waiting.
    pub(crate) fn chained_key(&self, task: &Task) -> Option<Key> {
        let [add @ Step::Add { .. }] = &self.steps[..] else { return None };
        let is_all_work = self.is_whole() && self.resume.is_none();
        add.guarded_key().filter(|_| is_all_work && task.shared.node.chains_commits)
    }

    pub(crate) fn is_repeated(&self) -> bool {
        matches!(&self.end, End::Commit(commit) if commit.is_repeated)
    }

    pub(crate) fn leaves_new_attempt(&self) -> bool {
        let begins = matches!(self.target, Target::New(_) | Target::Resumed);
        begins && matches!(self.end, End::None | End::HandOn(_))
    }
}

impl Past {
    /// Adds what one more request has left.
    pub(crate) fn add(&mut self, later: Self) {
        self.once = self.once.take().or(later.once);
        self.function = self.function.take().or(later.function);
        self.role = self.role.take().or(later.role);
        if self.after.is_empty() {
            self.after = later.after;
            return;
        }
        for token in later.after {
            if self.after.len() < NAMES_MAX && !self.after.contains(&token) {
                self.after.push(token);
            }
        }
    }

    /// Only a request that seals, or that aborts the id, needs more than the function.
    pub(crate) fn for_request(&self, end: &End) -> Self {
        match end {
            End::HandOn(Some(_)) | End::Abort { keeps_open: false } => self.clone(),
            _ => {
                Self { function: self.function.clone(), role: self.role.clone(), ..Self::default() }
            }
        }
    }
}

pub(crate) fn unsealed_hand_on() -> Failure {
    invalid("request", "an attempt that began with resume is handed on only with seal")
}

impl End {
    /// `is_own`: the request is a transaction of its own.
    fn of(request: &mut TransactRequest, is_own: bool, shared: &Shared) -> Result<Self, Failure> {
        if request.seal.is_some() && !matches!(request.end, Some(Ending::HandOn(_))) {
            return Err(invalid("request", "seal needs hand_on"));
        }
        if request.keep_open && !matches!(request.end, Some(Ending::Abort(_))) {
            return Err(invalid("request", "keep_open needs abort"));
        }
        if request.is_cleanup && !matches!(request.end, Some(Ending::Abort(_))) {
            return Err(invalid("request", "is_cleanup needs abort"));
        }
        Ok(match request.end.take() {
            Some(Ending::Commit(commit)) => Self::Commit(Commit::of(commit, shared)?),
            Some(Ending::Abort(_)) => Self::Abort { keeps_open: request.keep_open },
            Some(Ending::HandOn(_)) if shared.node.is_ephemeral && request.seal.is_none() => {
                return Err(refused(&Refusal::Ephemeral));
            }
            Some(Ending::HandOn(_)) => Self::HandOn(request.seal.map(Seal::of).transpose()?),
            _ if is_own => Self::Commit(Commit::default()),
            _ => Self::None,
        })
    }
}

impl Resume {
    fn of(resume: &v1::Resume, target: &Target, caller: &Caller) -> Result<Self, Failure> {
        // The holder of a token could commit the writes of a function with more rights again and again.
        if matches!(target, Target::New(_)) && (caller.is_remote || caller.rights.is_some()) {
            return Err(invalid("request", "resume with begin is only for the socket `call`"));
        }
        Ok(Self {
            tokens: Tokens::parse(&resume.tokens)?,
            is_alone: resume.is_alone,
            session: Session::of(&resume.session, resume.session_times.clone())?,
        })
    }
}

fn target(
    request: &mut TransactRequest,
    once: &Once,
    caller: &Caller,
    shared: &Shared,
) -> Result<Target, Failure> {
    let malformed = |why: &str| Err(invalid("request", why));
    let resumes = request.resume.is_some();
    let is_running = !request.attempt.is_empty();
    let is_alone = !is_running && !resumes && request.begin.is_none();
    if resumes && !request.from_node.is_empty() {
        return malformed("resume takes no from_node");
    }
    if request.side_commits.is_some() && (resumes || !is_running) {
        return malformed("side_commits needs an attempt that runs, and takes no resume");
    }
    if !is_running && !request.from_node.is_empty() {
        return malformed("from_node needs the attempt that ran there");
    }
    if let Some(asked) = watch::Request::take(request, caller, shared)? {
        return match is_alone && request.end.is_none() && once.id.is_none() {
            true => Ok(Target::Watch(asked)),
            false => malformed("a watch is no part of a transaction"),
        };
    }
    if let Some(asked) = queue::Request::take(&mut request.steps, caller, shared.node.guards)? {
        return match is_alone && request.end.is_none() && once.id.is_none() {
            true => Ok(Target::Queue(asked)),
            false => malformed(
                "consume, receive, declare, groups, peek and redrive are no parts of a transaction",
            ),
        };
    }
    if let Some(asked) = locks::Request::take(&mut request.steps, caller)? {
        locks::check_store(shared.node.guards)?;
        request.set_isolation(v1::Isolation::Serializable);
        return match is_alone && request.end.is_none() && once.id.is_none() {
            true => Ok(Target::Lock(asked)),
            false => malformed("acquire, release and locks are no parts of a transaction"),
        };
    }
    match (&request.end, &request.begin) {
        (Some(Ending::Outcome(_) | Ending::LateResult(_)), _)
            if !is_alone || !request.steps.is_empty() || once.id.is_none() =>
        {
            malformed(
                "outcome and late_result need once.id, and take no attempt, beginning or step",
            )
        }
        (Some(Ending::Outcome(asked)), _) => {
            Ok(Target::Outcome { keep_open: asked.keep_open || caller.is_read_only() })
        }
        (Some(Ending::LateResult(result)), _) => Ok(Target::LateResult(checked(result.clone())?)),
        (_, Some(_)) if is_running && !resumes => {
            malformed("a request has begin or attempt, and not both")
        }
        (_, Some(begin)) => Ok(Target::New(wait(begin.wait_ms)?)),
        // The clients of 0.9.0 also name an attempt in such a request, which means nothing.
        _ if resumes => Ok(Target::Resumed),
        _ if is_running => running(&request.attempt, &request.from_node, caller, shared),
        (Some(Ending::Commit(_)), _) if !request.steps.is_empty() || once.id.is_some() => {
            Ok(Target::New(Duration::ZERO))
        }
        (Some(_), _) => {
            malformed("the request has no attempt; use the one from the reply to the beginning")
        }
        (None, _) if request.steps.is_empty() && once.id.is_some() => {
            malformed("the request has an id and nothing to do; add begin, a step or an end")
        }
        (None, _) => Ok(Target::Lone),
    }
}

/// `text` is an attempt id, with `@` and its node if it comes from a reply over the network.
fn running(text: &str, from: &str, caller: &Caller, shared: &Shared) -> Result<Target, Failure> {
    let (text, node) = text.rsplit_once('@').map_or((text, None), |(id, node)| (id, Some(node)));
    if let Some(node) = node.filter(|node| from.is_empty() && **node != *shared.node.address) {
        let node = abbreviated(node);
        let why = format!("the transaction runs on the node {node}");
        return Err(Failure { node, ..Failure::new(ErrorCode::WrongNode, "wrong_node", why) });
    }
    let shown = AttemptId::named(text).map_err(|why| invalid("attempt", why))?;
    let attempt = Attempt { name: shown.transaction_id(), stored: caller.stored_attempt(shown)? };
    let from_node = (!from.is_empty()).then(|| address(from, shared)).transpose()?;
    Ok(Target::Running { attempt, from_node })
}

fn address(text: &str, shared: &Shared) -> Result<Address, Failure> {
    (shared.config.node_address)(text).map(Into::into).map_err(|why| invalid("node", why))
}

pub(crate) fn wait(wait_ms: u32) -> Result<Duration, Failure> {
    let (wait, max) = (Duration::from_millis(wait_ms.into()), WAIT_MAX.as_millis());
    let why = || invalid("wait", format!("wait_ms is {wait_ms}, at most {max} are allowed"));
    (wait <= WAIT_MAX).then_some(wait).ok_or_else(why)
}

impl Commit {
    fn of(commit: v1::Commit, shared: &Shared) -> Result<Self, Failure> {
        if commit.nodes.len() > NAMES_MAX {
            return Err(refused(&Refusal::TooManyNodes { max: NAMES_MAX }));
        }
        let named = commit.nodes.iter().filter(|node| !node.is_empty());
        Ok(Self {
            nodes: named.map(|node| address(node, shared)).collect::<Result<_, _>>()?,
            result: checked(commit.result.unwrap_or_default())?,
            is_repeated: commit.is_repeated,
            tokens: Some(&commit.tokens[..])
                .filter(|it| !it.is_empty())
                .map(Tokens::parse)
                .transpose()?,
        })
    }
}

fn checked(result: StoredResult) -> Result<StoredResult, Failure> {
    use ResultFormat as F;
    let bytes = result.value.len();
    match F::try_from(result.format) {
        Ok(F::Gone) | Err(_) => {
            Err(invalid("result", format!("a result cannot have the format {}", result.format)))
        }
        Ok(F::None | F::NotStored | F::Pending) if bytes > 0 => {
            Err(invalid("result", "the result has a value, and no format for it"))
        }
        _ if bytes > RESULT_BYTES_MAX && !result.is_optional => Err(too_large(
            "result_too_large",
            format!(
                "the result has {bytes} bytes, at most {RESULT_BYTES_MAX} can be stored; write it to a key"
            ),
        )),
        _ => Ok(result),
    }
}

pub(crate) fn session(after: &[Bytes]) -> Result<Vec<SessionToken>, Failure> {
    if after.len() > NAMES_MAX {
        return Err(refused(&Refusal::TooManyRequiredCommits { max: NAMES_MAX }));
    }
    let why = "this is not a session token; use the token from the reply to a commit";
    let named = after.iter().filter(|token| !token.is_empty());
    named.map(|token| tokens::decode(token).ok_or_else(|| invalid("token", why))).collect()
}

//! A deterministic simulator. Nodes run with a store and a network that fail, and with clients that
//! misbehave. All of this runs in one thread on a virtual clock, driven by one seed.
//!
//! The same seed always gives the same run, so a failure can be repeated: `aft sim --seed S`. After each run
//! [`judge`] compares what the clients saw with what the store holds. [`Flaw`] lists faults that can be built in
//! on purpose. The judge must find these faults, or a run without violations proves nothing.
//!
//! In the first run of a seed, clients send events to the nodes. Every fifth seed has a second run, in which clients send the
//! requests of `aft.v1` to a door in front of each node: see `door/mod.rs`. Each [`Feature`] has a further run.
//!
//! These things can happen:
//! - The store is slow, or fails before or after it has executed a request. It may execute a request long
//!   after it reported a failure.
//! - The store loses its most recent changes, or one master of a cluster does.
//! - Log entries become unreadable.
//! - The disk of the embedded store loses what was not synced, fails to sync, is slow or full. A process ends between two
//!   changes of the disk.
//! - A node crashes between any two effects, and restarts with another incarnation and another wall clock.
//! - A process crashes while it opens its store or reads the log.
//! - A node freezes for longer than any timeout, and goes on without noticing.
//! - Ephemeral nodes run beside resident ones: see `ephemeral.rs`.
//! - Nodes and requests are away while the store forgets, and nodes have unequal options: see `absences.rs`.
//! - A node is drained and ends.
//! - Clocks drift, or are wrong by hours or years.
//! - Messages between nodes are lost, late, overtaken or repeated. Nodes are cut off from each other.
//! - A message announces a commit that does not exist.
//! - Clients leave and return too late. They retry after the outcome was forgotten.
//! - Transactions read keys and ranges twice while rivals write them. Parallel branches update one key.
//! - Several clients use one transaction id at the same time, on one node or on several.
//! - Functions of a transaction die, run twice, or write on a node that the transaction has left.
//! - Other programs write past the sidecar.
//! - Many requests come at once.
//! - All clients pause until deleted keys have left nodes and store.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod absences;
mod backend;
mod canary;
mod clients;
mod clock;
mod counts;
mod data_loss;
pub mod disk;
mod disturb;
mod door;
mod ephemeral;
mod failover;
mod fault_profile;
mod features;
mod flawed;
mod forgetting;
mod freezes;
pub mod history;
mod horizon;
pub mod judge;
mod manager;
mod network;
mod quiesce;
mod retries;
mod site;
mod storage;
mod work;
mod world;

use clap::{ArgAction, Args, ValueEnum};

/// The simulator's model of a Redis server.
pub mod redis {
    pub use crate::backend::redis::{Server, Settings};
}

pub use counts::Counts;
pub use features::Feature;
pub use judge::Violation;
pub use site::SITES_MAX;

/// One in this many seeds has a run with doors, which costs about as much as the first run. Stores and tests vary other
/// things with the seed, so the number has no common factor with 2 and 3.
const DOORS_EACH: u64 = 5;

/// The options of a run, which are also options of `aft sim`. Everything else follows from the seed.
#[derive(Debug, Clone, Args)]
pub struct Options {
    /// Number of nodes in each run
    #[arg(long, value_name = "N", default_value_t = Self::default().nodes, value_parser = nodes)]
    pub nodes: usize,
    /// Let half of the clients run transactions whose functions are spread over the nodes
    #[arg(long)]
    pub dag: bool,
    /// Run only the clients of batched requests, stored results, counters and the queue. Otherwise every fifth seed runs
    /// them, too
    #[arg(long)]
    pub doors: bool,
    /// Run only the clients of this feature. Otherwise every eleventh seed also runs those of some feature, and with --doors
    /// each seed does
    #[arg(long, value_enum, conflicts_with = "doors")]
    pub feature: Option<Feature>,
    /// Make some or all nodes ephemeral. They are frozen often, and start as copies of one memory snapshot
    #[arg(long)]
    pub ephemeral: bool,
    /// Number of requests in each run, over all clients
    #[arg(long, value_name = "N", default_value_t = Self::default().requests)]
    pub requests: usize,
    /// Number of clients that run at once
    #[arg(long, value_name = "N", default_value_t = Self::default().clients)]
    pub clients: usize,
    /// Number of keys in each run. A small number makes transactions conflict
    #[arg(long, value_name = "N", default_value_t = Self::default().keys)]
    pub keys: usize,
    /// Kind of the simulated store
    #[arg(long, value_enum, default_value_t)]
    pub store: StoreKind,
    /// Whether nodes collect garbage. They do so as often as they can.
    #[arg(long = "no-garbage", action = ArgAction::SetFalse, help = "Turn garbage collection off")]
    pub garbage: bool,
    /// Leave out faults that stop nodes or set clocks wrong. The store and the network still fail
    #[arg(long)]
    pub fair: bool,
    /// Let the store lose its most recent changes in each run, if it can. Otherwise one run in ten has such failovers
    #[arg(long, conflicts_with = "fair")]
    pub failovers: bool,
    /// Build in a fault, to see that the judge finds it
    #[arg(long = "canary", value_enum)]
    pub flaw: Option<Flaw>,
    /// Whether to print everything that happens.
    #[arg(skip)]
    pub trace: bool,
}

impl Options {
    /// Whether a seed has only its run with doors.
    fn has_only_doors(&self) -> bool {
        self.doors || self.flaw.is_some_and(Flaw::is_of_door)
    }

    /// Checks whether a run with these options is possible.
    ///
    /// # Errors
    ///
    /// The text names the options that exclude each other.
    pub fn check(&self) -> Result<(), &'static str> {
        if self.store == StoreKind::Embedded && self.nodes > 1 {
            return Err(
                "--store embedded needs --nodes 1, because nodes cannot share an embedded store",
            );
        }
        if self.ephemeral && !matches!(self.store, StoreKind::Postgres | StoreKind::Redis) {
            return Err("--ephemeral needs --store postgres or --store redis");
        }
        if self.ephemeral && self.feature == Some(Feature::Calls) {
            return Err("--feature calls does not go with --ephemeral");
        }
        if self.doors && self.flaw.is_some_and(|flaw| !flaw.is_of_door()) {
            return Err(
                "--doors does not go with this --canary, because its flaw is one of the other run",
            );
        }
        let of_flaw = self.flaw.map(Flaw::feature);
        if self.feature.is_some() && of_flaw.is_some_and(|feature| feature != self.feature) {
            return Err(
                "--feature does not go with this --canary, because its flaw is one of another run",
            );
        }
        Ok(())
    }
}

fn nodes(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(nodes) if (1..=SITES_MAX).contains(&nodes) => Ok(nodes),
        _ => Err(format!("expected a number from 1 to {SITES_MAX}")),
    }
}

/// A fault that is built in on purpose, to show that the judge finds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Flaw {
    /// Reads ignore the lower bounds that earlier reads set.
    NoLowerBound,
    /// Reads may return a commit whose other keys were already read in older versions.
    NoUpperCheck,
    /// On Anna, a proposer never sees another proposer's promise. So it treats an accepted outcome as decided.
    Trusting,
    /// Anna loses some of the writes that it acknowledges.
    Forgetful,
    /// Anna does not keep which version of a key is the latest.
    Headless,
    /// On Anna, published values have no mark, so they look like the values of other programs.
    Unmarked,
    /// On Anna, a published value is not used when its commit is lost.
    IgnoresSurvivors,
    /// On Anna, a witness always seems to be there, so a node misses the loss of a commit that it had not heard of.
    TrustsWitnesses,
    /// On Anna, a key reads as missing if a publication has overwritten the value of another program.
    MissesOverwritten,
    /// On Anna, the copy of such a value is not stored.
    LosesCopies,
    /// On Anna, the copy of such a value is deleted at once.
    DeletesCopies,
    /// On Anna, a commit sees no claims of other commits.
    MissesClaims,
    /// A transaction that migrates to another node loses its read set.
    Amnesic,
    /// The read sets of two branches are not compared when the branches are merged.
    Credulous,
    /// A transaction that migrates to another node loses its session tokens.
    Tokenless,
    /// Nodes do not tell each other how deep in the DAG a value was written.
    Shallow,
    /// A commit is confirmed before it is stored.
    Boastful,
    /// Clients learn of a commit before the commit can be read.
    Tardy,
    /// Every node reports at once that no transaction needs the superseded versions, without waiting.
    Hasty,
    /// A node reports the same at once if all attempts that run there were on other nodes, too.
    Oblivious,
    /// Heartbeats go on arriving from a node that has died for ever.
    Haunted,
    /// Nodes receive the event that the store's log was read, but they do not get the commits.
    Unread,
    /// No node answers requests for the end of a grace period, and nodes do not sweep.
    Hoarding,
    /// A commit without writes is confirmed and not stored.
    Hollow,
    /// A node that is to be drained does not receive the request.
    Restless,
    /// Nodes are not told about unreadable log entries.
    Secretive,
    /// The store reports commits that do not exist.
    Gullible,
    /// The store loses a part of the merged values.
    Lossy,
    /// The store forgets outcomes long before the retry window ends.
    Brief,
    /// Nodes are not told that the log was read to its end.
    Mute,
    /// At the end of a run, nodes refuse all retries.
    Obstinate,
    /// After the store has lost commits, it deletes the versions that the lost commits superseded.
    Rash,
    /// The choice of a version takes many more steps than there are versions.
    Toilsome,
    /// On S3 and DynamoDB, the service creates an object even if one exists.
    Unconditional,
    /// On S3 and DynamoDB, the first process belongs to a newer version of aft, whose store no other process can read.
    Outdated,
    /// On Redis, the script of a commit does not notice that the server has refused its versions.
    Unwritten,
    /// The embedded store confirms a commit before the sync.
    Unsynced,
    /// On PostgreSQL, readers of the log do not remember which transactions were running.
    Sequential,
    /// On PostgreSQL, readers of the log pass transaction numbers that the server gives again after a crash.
    TrustsUnwrittenNumbers,
    /// On PostgreSQL, the server does not report a canceled wait for its synchronous standby.
    HidesCanceledWait,
    /// On PostgreSQL, outcomes and latest versions are read without a wait for the synchronous standby.
    ReadsWithoutStandby,
    /// On PostgreSQL, the log is read without a wait for the synchronous standby.
    FollowsWithoutStandby,
    /// With `--ephemeral`, nodes answer reads from their version index.
    TrustsIndex,
    /// With `--ephemeral`, the copies of a snapshot keep its seeds.
    KeepsSeeds,
    /// The store does not check the guards of commits.
    Unguarded,
    /// A guard asks only whether the key has a newer version, so it passes if the store has lost the version that was read.
    InexactGuards,
    /// Nodes are not told that the store has failed over, and keep what they have cached.
    KeepsHistory,
    /// The store forgets the first key of each listing in reverse.
    SkipsGreatestKey,
    /// The store forgets the last key of each listing.
    Cursory,
    /// The store forgets deletions before it has deleted the older values.
    Nostalgic,
    /// Nodes do not notice that the horizon has passed them.
    HidesHorizon,
    /// The store in memory takes commits from below its horizon.
    TakesLateCommits,
    /// The store does not keep the times of its sidecars, so each node deletes by its own options.
    KeepsNoTimes,
    /// The store names an older commit as the latest version of a deleted key that has left the store.
    StaleLatestVersion,
    /// A transaction forgets that a key was missing when it reads the key again.
    ForgetsMissing,
    /// A transaction that ran on several nodes commits without its isolation level.
    UnguardedBranches,
    /// A commit at the default level checks only the keys that it writes.
    WeakDefault,
    /// Gossip that is lost counts as heard, so a node passes over its commits in the log.
    Deaf,
    /// The results of commits are not stored.
    LosesResults,
    /// The operation and the steps that took effect under an id are not stored.
    LosesOperations,
    /// The door does not get the scopes of ids.
    IgnoresScopes,
    /// Each beginning gets a new id, so a repeated request takes effect again.
    IgnoresIds,
    /// Checks of versions and adds to counters commit without their isolation level.
    UnguardedSteps,
    /// An increment takes effect although the one that it follows does not.
    LooseChains,
    /// A message of the queue is written at once, outside of its transaction.
    EmitsBeforeCommit,
    /// The door finds only the first group of a topic.
    OverlooksGroups,
    /// The door removes handled messages although its node has not read the log.
    RemovesWithoutLogScan,
    /// Handled messages are not deleted.
    KeepsMessages,
    /// The deliveries of a message are not counted.
    LosesDeliveries,
    /// The tokens of a lock begin again each second.
    WrapsTokens,
    /// Transactions commit without their fences.
    IgnoresFences,
    /// A fence is checked at its step, and not at the commit.
    UnguardedFences,
    /// The holder of a lock is promised a longer lease than it has.
    LongLeases,
    /// A message whose handling has failed counts as handled.
    ForgetsFailures,
    /// Messages lose their keys.
    IgnoresKeys,
    /// A consumer gets a shorter lease than it has asked for.
    ShortLeases,
    /// Delayed messages are due at once.
    IgnoresDelays,
    /// A message whose handling has failed comes again at once.
    IgnoresPauses,
    /// Transactions commit without their acknowledgements.
    IgnoresAcks,
    /// Cancelled messages stay.
    IgnoresCancels,
    /// An outdated receipt acknowledges its message.
    AcceptsOutdatedReceipts,
    /// A commit wakes no waiting consumer.
    LosesWakeUps,
    /// A request for fresh reads gets what its node knows.
    IgnoresFresh,
    /// The reads behind a failure are not confirmed.
    ConfirmsNothing,
    /// Watches do not hear of commits.
    LosesNews,
    /// A watch goes on at another node although that node has not read the log.
    ResumesWithoutLogScan,
    /// Watches do not learn when values expire.
    HidesLifetimes,
    /// Each result of a watch passes for a whole state.
    ShowsParts,
    /// A watcher keeps the keys that a new listing lacks.
    KeepsUnlistedKeys,
    /// A client leaves out the session tokens that it should show.
    DropsTokens,
    /// A function does not get what the functions before it have read.
    UnpacksNoReads,
    /// A function does not get the read that the commit must guard.
    UnpacksNoGuard,
    /// The second run of a function begins with the writes of its first run.
    RepeatsAfterWrites,
    /// A later function does not get the session of its client.
    IgnoresStepSessions,
    /// The abort of a step leaves its chain open.
    IgnoresStepAborts,
    /// A join takes named steps for steps without names.
    IgnoresStepNames,
    /// Branches read the newest versions in each try.
    IgnoresMoments,
    /// A scan at a chain's moment also shows keys that were born later.
    MixesMoments,
    /// A commit applies an addition twice.
    AddsTwice,
    /// Additions lose their bounds.
    IgnoresBounds,
    /// A message that has failed keeps its place in a shared group.
    KeepsPlaces,
    /// On PostgreSQL and Redis, a ready list is not compared with the stored messages.
    HealsNoList,
    /// On PostgreSQL and Redis, messages come in the order of their ids, and not in that of their commits.
    OrdersByIds,
    /// The door delivers messages although its node has not read the log.
    DeliversWithoutLogScan,
    /// Groups lose their limits.
    IgnoresLimits,
    /// A paused group still gets messages.
    IgnoresPausedGroups,
    /// Dropped messages stay.
    IgnoresDrops,
    /// Purged messages stay.
    IgnoresPurges,
    /// A message has another id after a redrive.
    ShowsStoredIds,
    /// A job that has timed out counts as over, and its message comes again at once.
    ForgetsOverdueJobs,
    /// On PostgreSQL, a message from SQL is stored although its transaction rolls back.
    IgnoresRollbacks,
    /// On PostgreSQL, a message from SQL is not stored although its transaction commits.
    LosesSqlCommits,
}

/// The kinds of stores in a simulation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum StoreKind {
    /// A store in memory that decides a commit in one step. The nodes use it directly, without a backend.
    #[default]
    #[value(alias = "conditional")]
    Memory,
    /// The real embedded store on a simulated disk. Only for runs with one node.
    Embedded,
    /// The real Anna backend over simulated objects that merge.
    Anna,
    /// The same with isolation levels.
    AnnaIsolation,
    /// The real backend of the store in PostgreSQL, over a model of its tables.
    Postgres,
    /// The real backend of the store in S3, over a simulated service with single objects.
    S3,
    /// The real backend of the store in DynamoDB, over a simulated table.
    #[value(name = "dynamodb")]
    DynamoDb,
    /// The real backend of the store in Redis, with its Lua scripts, over a simulated server.
    Redis,
    /// The same over a simulated Redis cluster. In every second run, the store has isolation levels.
    RedisCluster,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            nodes: 1,
            clients: 5,
            dag: false,
            doors: false,
            ephemeral: false,
            feature: None,
            keys: 5,
            requests: 400,
            store: StoreKind::Memory,
            flaw: None,
            garbage: true,
            fair: false,
            failovers: false,
            trace: false,
        }
    }
}

/// The results of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// Every broken promise.
    pub violations: Vec<Violation>,
    /// Number of commits in the store's log.
    pub commits: usize,
    /// Number of attempts that clients knew of.
    pub attempts: usize,
    /// Number of keys that were read and answered.
    pub reads: usize,
    /// Number of commits whose transaction ran on more than one node.
    pub spread_commits: usize,
    /// Number of transactions that needed a deleted version. In a fair run this must be 0.
    pub gone: u64,
    /// Number of reads that were refused although a readable version existed, on nodes that had not evicted keys.
    pub refused: usize,
    /// The same number for nodes that had evicted keys because their version index was full.
    pub forgot: usize,
    /// Number of node crashes.
    pub crashes: usize,
    /// Number of times that a node froze.
    pub freezes: usize,
    /// Number of messages between nodes.
    pub messages: usize,
    /// Largest number of steps that a node took for one event.
    pub steps_most: u64,
    /// Number of occurrences of each kind of fault, event, effect and answer.
    pub counts: Counts,
    /// Hash of everything that happened, in order. Two equal runs have the same fingerprint.
    pub fingerprint: u64,
}

impl Report {
    /// Adds the numbers of another run. The violations stay with their run.
    pub fn add(&mut self, other: &Self) {
        self.commits += other.commits;
        self.attempts += other.attempts;
        self.reads += other.reads;
        self.spread_commits += other.spread_commits;
        self.gone += other.gone;
        self.refused += other.refused;
        self.forgot += other.forgot;
        self.crashes += other.crashes;
        self.freezes += other.freezes;
        self.messages += other.messages;
        self.steps_most = self.steps_most.max(other.steps_most);
        self.counts.add(&other.counts);
        self.fingerprint ^= other.fingerprint;
    }

    /// Adds a further run of the same seed. The numbers stay those of the first run, so that another one cannot hide what the
    /// first one lacks.
    fn append(&mut self, further: Self) {
        self.violations.extend(further.violations);
        self.counts.add(&further.counts);
        self.fingerprint ^= further.fingerprint;
    }
}

/// Runs one seed. A canary has only the run that its flaw belongs to.
pub fn run(seed: u64, options: &Options) -> Report {
    if let Some(feature) = options.feature.or(options.flaw.and_then(Flaw::feature)) {
        return run_feature(seed, options, feature);
    }
    let mut report = match options.has_only_doors() {
        true => run_with_doors(seed, options),
        false => run_without_doors(seed, options),
    };
    if options.flaw.is_some() {
        return report;
    }
    if !options.doors && seed.is_multiple_of(DOORS_EACH) {
        report.append(run_with_doors(seed, options));
    }
    for feature in Feature::of_seed(seed, options) {
        report.append(run_feature(seed, options, feature));
    }
    report
}

/// The kinds in the counts of this run begin with the name of the feature.
fn run_feature(seed: u64, options: &Options, feature: Feature) -> Report {
    let options = Options { feature: Some(feature), ..options.clone() };
    let mut report = match feature.has_doors() {
        true => door::run(seed, &options),
        false => run_without_doors(seed, &options),
    };
    let name = feature.name();
    let run = format!("with --feature {name}, ");
    report.violations.iter_mut().for_each(|broken| broken.what.insert_str(0, &run));
    Report { counts: report.counts.with_prefix(&format!("{name}: ")), ..report }
}

/// The kinds in the counts of this run begin with `door: `.
fn run_with_doors(seed: u64, options: &Options) -> Report {
    let mut report = door::run(seed, options);
    report.violations.iter_mut().for_each(|broken| broken.what.insert_str(0, "with doors, "));
    Report { counts: report.counts.with_prefix("door: "), ..report }
}

/// Runs a seed without its run with doors.
pub fn run_without_doors(seed: u64, options: &Options) -> Report {
    let consistency = || canary::consistency(options.flaw);
    let (history, mut report) =
        world::World::new(seed, options, world::Workload::Node, &consistency).run();
    report.violations.extend(judge::judge(&history));
    judge::count_rereads(&history, &mut report.counts);
    report.commits = history.landed.len();
    report.attempts = history.attempts.len();
    report.reads = history.reads();
    let refused = judge::refused_in_vain(&history);
    report.forgot = refused.iter().filter(|refused| refused.forgot).count();
    report.refused = refused.len() - report.forgot;
    report.spread_commits = history.spread_commits();
    report
}

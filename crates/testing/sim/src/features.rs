//! Features with a run of their own. Their clients take no part in the other runs, so a new feature changes no existing run,
//! and a seed that once showed a fault keeps its meaning.

use clap::ValueEnum;
use fastrand::Rng;

use crate::{Flaw, Options};

/// One in this many seeds also has the run of a feature.
const FEATURE_EACH: u64 = 11;
/// One in this many seeds also has the run of chains, beside that of any other feature.
const CHAINS_EACH: u64 = 13;
/// One in this many seeds also has the run of sets.
const SETS_EACH: u64 = 29;

/// What the clients of a run use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Feature {
    /// Transactions list keys with both bounds, and in reverse.
    Ranges,
    /// Holders take turns at a lock, and write under its fence.
    Locks,
    /// Watchers follow keys and a prefix, and move between nodes.
    Watch,
    /// Consumers of an ordered and a shared group handle messages with keys and delays.
    Queue,
    /// Nodes and requests are away while the store forgets, and nodes have unequal options.
    Absences,
    /// Clients hear of many commits, and show cumulative session tokens for them.
    Sessions,
    /// Functions hand their transactions on in tokens. Chains fork and join, and single functions run twice.
    Chains,
    /// Transactions read sets, and add members in one function or in two.
    Sets,
    /// Schedulers run calls of DAGs on executors. Only this option starts that run.
    Calls,
}

impl Feature {
    /// The features whose runs follow the other runs of a seed.
    pub(crate) fn of_seed(seed: u64, options: &Options) -> impl Iterator<Item = Self> {
        let has_run = options.doors || seed % FEATURE_EACH == 1;
        let all = Self::value_variants().iter().copied();
        let all = all.filter(|feature| !matches!(feature, Self::Chains | Self::Sets | Self::Calls));
        let fitting: Vec<_> = all.filter(|feature| feature.has_doors() || !options.doors).collect();
        let drawn = Rng::with_seed(seed.rotate_left(32)).choice(fitting).filter(|_| has_run);
        let chains = (seed % CHAINS_EACH == 3).then_some(Self::Chains);
        drawn.into_iter().chain(chains).chain((seed % SETS_EACH == 7).then_some(Self::Sets))
    }

    pub(crate) fn has_doors(self) -> bool {
        !matches!(self, Self::Ranges | Self::Absences | Self::Sessions)
    }

    /// The name, as `aft sim --feature` takes it.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}

impl Flaw {
    /// The feature in whose run this flaw shows.
    pub(crate) fn feature(self) -> Option<Feature> {
        match self {
            Self::SkipsGreatestKey => Some(Feature::Ranges),
            Self::UnpacksNoReads
            | Self::UnpacksNoGuard
            | Self::RepeatsAfterWrites
            | Self::IgnoresStepSessions
            | Self::IgnoresStepAborts
            | Self::IgnoresStepNames
            | Self::IgnoresMoments
            | Self::MixesMoments
            | Self::AddsTwice
            | Self::IgnoresBounds => Some(Feature::Chains),
            Self::DropsTokens => Some(Feature::Sessions),
            Self::HidesHorizon | Self::TakesLateCommits | Self::KeepsNoTimes => {
                Some(Feature::Absences)
            }
            Self::WrapsTokens | Self::IgnoresFences | Self::UnguardedFences | Self::LongLeases => {
                Some(Feature::Locks)
            }
            Self::LosesNews
            | Self::ResumesWithoutLogScan
            | Self::HidesLifetimes
            | Self::ShowsParts
            | Self::KeepsUnlistedKeys => Some(Feature::Watch),
            Self::ForgetsFailures
            | Self::IgnoresKeys
            | Self::ShortLeases
            | Self::IgnoresDelays
            | Self::IgnoresPauses
            | Self::IgnoresAcks
            | Self::AcceptsOutdatedReceipts
            | Self::LosesWakeUps
            | Self::KeepsPlaces
            | Self::HealsNoList
            | Self::OrdersByIds
            | Self::DeliversWithoutLogScan
            | Self::IgnoresLimits
            | Self::IgnoresPausedGroups
            | Self::IgnoresDrops
            | Self::IgnoresPurges
            | Self::ShowsStoredIds
            | Self::ForgetsOverdueJobs
            | Self::IgnoresRollbacks
            | Self::LosesSqlCommits
            | Self::IgnoresCancels => Some(Feature::Queue),
            _ => None,
        }
    }
}

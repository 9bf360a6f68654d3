//! Services that write single objects under conditions, under the engine of the stores in S3 and DynamoDB.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use fastrand::Rng;
use parking_lot::Mutex;

use aft_core::{Commit, Outcome, TransactionId};
use aft_storage::outcome_object::PackLimits;
use aft_storage::runtime::{Runtime, within};
use aft_storage::{ClockReading, GuardSupport, StorageError, Usage};
use aft_store_objects::memory::{MemoryService, OBJECTS, TABLE};
use aft_store_objects::service::{
    Answer, Failure, Object, ObjectService, Profile, Request as ObjectRequest,
};
use aft_store_objects::{ObjectStore, inspect};

use super::wire::{Request, Wire, WireFault};
use super::{Damage, Incarnation, Live, Opening, SimulatedStore};
use crate::fault_profile::StoreFault;
use crate::{Flaw, Options, StoreKind};

/// Number of the store's format.
const FORMAT: u64 = 1;
/// Names on one page of a listing. The number is small, so that writes land between two pages.
const PAGE_NAMES: usize = 3;
/// So small that some values have objects of their own.
const PACKING: PackLimits = PackLimits { total_bytes: 20, value_bytes: 8 };
/// So small that some items are stored in parts, and some records only in their outcomes.
const TINY: Profile =
    Profile { object_bytes_max: 700, logged_record_max: 140, packing: PACKING, ..TABLE };

/// An object store such as S3, or a table such as one in DynamoDB.
pub(super) struct Objects {
    service: Arc<MemoryService>,
    name: &'static str,
    flaw: Option<Flaw>,
    rng: Arc<Mutex<Rng>>,
    guards: GuardSupport,
}

impl Objects {
    pub(super) fn new(options: &Options, seed: u64) -> Self {
        let (name, profile) = match options.store {
            StoreKind::DynamoDb => ("dynamodb", TINY),
            _ => ("s3", Profile { packing: PACKING, ..OBJECTS }),
        };
        let service = Arc::new(MemoryService::new(profile, PAGE_NAMES));
        let has_claims = options.store == StoreKind::DynamoDb && Rng::with_seed(seed).bool();
        let guards = match has_claims {
            true => GuardSupport::Keys,
            false => GuardSupport::Nothing("the simulated service has no claims"),
        };
        let rng = Arc::new(Mutex::new(Rng::with_seed(0)));
        Self { service, name, flaw: options.flaw, rng, guards }
    }
}

impl SimulatedStore for Objects {
    fn name(&self) -> &'static str {
        self.name
    }

    fn open(&self, Incarnation { node, name, wire, runtime, .. }: Incarnation) -> Opening {
        let incarnation = name.parse().unwrap_or_default();
        let is_newer = self.flaw == Some(Flaw::Outdated) && incarnation == 1;
        let format = if is_newer { FORMAT + 1 } else { FORMAT };
        let connection = Connection {
            wire,
            runtime: runtime.clone(),
            service: self.service.clone(),
            flaw: self.flaw,
            rng: self.rng.clone(),
        };
        let guards = self.guards;
        Box::pin(async move {
            let store = ObjectStore::new(Arc::new(connection), runtime, incarnation, &node);
            store.claim_format(format, "the simulated service").await?;
            Ok::<_, StorageError>(Arc::new(store.with_guards(guards)) as _)
        })
    }

    fn outcome(&self, id: &TransactionId) -> Option<Outcome> {
        inspect::outcome(&self.service, id)
    }

    fn values(&self, commit: &Commit) -> Vec<Option<Bytes>> {
        inspect::values(&self.service, commit)
    }

    fn further_faults(&self) -> &'static [StoreFault] {
        &[StoreFault::Throttles, StoreFault::Hangs, StoreFault::Repeats]
    }

    /// Damages the logs and the stored latest versions. Each commit is stored in its outcome, too, so the store repairs a
    /// log. The logs have all latest versions.
    fn damage(&self, rng: &mut Rng) -> Option<Damage> {
        if rng.u8(0..3) == 0 {
            let target = rng.choice(inspect::latest_versions(&self.service))?;
            inspect::damage_latest_version(&self.service, &target);
            let event = "store: a latest version is damaged";
            return Some(Damage { event, target, is_repairable: true });
        }
        let segments = inspect::segments(&self.service);
        // Half of the time the segment is a recent one, which not all nodes have read.
        let recent = segments.len().saturating_sub(if rng.bool() { 2 } else { segments.len() });
        let target = rng.choice(segments.get(recent..)?)?.clone();
        let entry = rng.bool().then(|| rng.usize(..));
        inspect::damage_segment(&self.service, &target, entry);
        Some(Damage { event: "log: an entry is damaged", target, is_repairable: true })
    }

    /// A commit is in no log if its writer died before the entry landed. Such a commit is found when a client asks for its
    /// outcome.
    fn lists_all_commits(&self) -> bool {
        false
    }

    /// Some commits are in two logs. A commit that is in no log, because its writer died, stays until the retry window has
    /// passed. So does a log entry without an outcome.
    fn is_clean(&self, usage: &Usage, live: &Live) -> bool {
        let count = |number: u64| usize::try_from(number).unwrap_or_default();
        let logged = live.told..=live.nodes * live.commits.max(1) + live.undecided;
        count(usage.superseded) <= live.untold_versions
            && logged.contains(&count(usage.log_entries))
    }
}

/// The connection of one incarnation of the backend.
struct Connection {
    wire: Wire,
    runtime: Arc<dyn Runtime>,
    service: Arc<MemoryService>,
    flaw: Option<Flaw>,
    rng: Arc<Mutex<Rng>>,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").finish_non_exhaustive()
    }
}

#[async_trait]
impl ObjectService for Connection {
    fn profile(&self) -> &Profile {
        self.service.profile()
    }

    /// Services tell their time in whole seconds.
    fn clock(&self) -> Option<ClockReading> {
        let slack = Duration::from_secs(1);
        Some(ClockReading { wall_ns: self.wire.service_time_ns(), slack })
    }

    async fn request(&self, request: &ObjectRequest, limit: Duration) -> Result<Answer, Failure> {
        let (service, wire, rng) = (self.service.clone(), self.wire.clone(), self.rng.clone());
        let (sent, flaw) = (request.clone(), self.flaw);
        let execute =
            move || execute(&service, &sent, wire.service_time_ns(), flaw, &mut rng.lock());
        let call = self.wire.call(described(request), execute);
        match within(&*self.runtime, limit, call).await {
            Some(Ok(answer)) => Ok(answer),
            Some(Err(WireFault::Refused)) => Err(Failure::Passing("simulated".into())),
            Some(Err(WireFault::Throttled)) => Err(Failure::Busy("simulated".into())),
            Some(Err(WireFault::Unknown)) => Err(Failure::Unknown("simulated".into())),
            None => Err(Failure::Unknown("no answer in time".into())),
        }
    }
}

fn described(request: &ObjectRequest) -> Request {
    let (kind, target) = match request {
        ObjectRequest::Get { names, .. } => ("get", names.join(", ")),
        ObjectRequest::List(listing) => ("list", listing.prefix.clone()),
        ObjectRequest::Create { name, .. } => ("create", name.clone()),
        ObjectRequest::Replace { name, .. } => ("replace", name.clone()),
        ObjectRequest::Write { name, .. } => ("write", name.clone()),
        ObjectRequest::Delete { name, .. } => ("delete", name.clone()),
    };
    if !request.is_write() {
        return Request::Read { kind, target };
    }
    Request::Write { kind, target, may_decide: inspect::decided_id(request).into_iter().collect() }
}

/// The service does a request. It may leave a part of a batch unread. A read that need not be consistent may not find an
/// object.
fn execute(
    service: &MemoryService,
    request: &ObjectRequest,
    now_ns: u64,
    flaw: Option<Flaw>,
    rng: &mut Rng,
) -> Answer {
    if flaw == Some(Flaw::Unconditional)
        && let ObjectRequest::Create { name, bytes } = request
    {
        let write = ObjectRequest::Write { name: name.clone(), bytes: bytes.clone() };
        return service.apply(&write, now_ns);
    }
    let (names, is_consistent, mut found) = match (request, service.apply(request, now_ns)) {
        (ObjectRequest::Get { names, is_consistent }, Answer::Objects { found, .. }) => {
            (names, *is_consistent, found)
        }
        (_, answer) => return answer,
    };
    if !is_consistent && rng.u32(0..4) == 0 {
        found.truncate(found.len() / 2);
    }
    let mut unread = Vec::new();
    if names.len() > 1 && rng.u32(0..4) == 0 {
        unread = names[names.len() / 2..].to_vec();
        found.retain(|object: &Object| !unread.contains(&object.name));
    }
    Answer::Objects { found, unread }
}

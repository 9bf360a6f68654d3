//! Sidecars update one key at once, while requests overtake each other, and unconfirmed writes land late.

use futures_util::future::join_all;

use super::isolation::{SkippingClock, update};
use super::*;

const SEEDS: u64 = 30;
const UPDATES: usize = 5;

struct Racing {
    map: Mutex<Map>,
    late: Mutex<Vec<(String, Lattice)>>,
    rng: Mutex<fastrand::Rng>,
    hides_promises: bool,
}

impl Racing {
    fn dice(&self) -> u8 {
        self.rng.lock().u8(..16)
    }

    async fn travel(&self, name: &str) {
        if !is_of_claims(name) {
            return;
        }
        for _ in 0..self.dice() {
            tokio::task::yield_now().await;
        }
        if self.dice() == 0
            && let Some((name, value)) = self.late.lock().pop()
        {
            merge(&mut self.map.lock(), &name, value).unwrap();
        }
    }
}

fn is_of_claims(name: &str) -> bool {
    is_claims(name) || name.starts_with("aft~q~")
}

#[async_trait]
impl KeyValue for Racing {
    async fn get(&self, name: &str) -> Result<Option<Lattice>, StorageError> {
        self.travel(name).await;
        let found = read(&self.map.lock(), name);
        self.travel(name).await;
        Ok(found.filter(|_| !(self.hides_promises && name.starts_with("aft~q~"))))
    }

    async fn put(&self, name: &str, value: Lattice) -> Result<(), StorageError> {
        self.travel(name).await;
        if is_of_claims(name) && self.dice() == 0 {
            self.late.lock().push((name.to_owned(), value));
            return Err(StorageError::Unconfirmed("lands later".into()));
        }
        merge(&mut self.map.lock(), name, value)
    }
}

/// Returns the version that each committed update has read.
async fn run_updates(store: AnnaStore, numbers: &AtomicU64) -> Vec<Option<Version>> {
    let mut latest: Option<CommitBatch> = None;
    let mut replaced = Vec::new();
    while replaced.len() < UPDATES {
        let batch = update(numbers.fetch_add(1, Ordering::Relaxed), latest.as_ref());
        let mut answer = store.commit(batch.clone()).await;
        while matches!(answer, Err(StorageError::Unconfirmed(_))) {
            answer = store.commit(batch.clone()).await;
        }
        match answer {
            Ok(Outcome::Committed(_)) => {
                replaced.push(latest.replace(batch).map(|read| read.commit.version.clone()))
            }
            Err(StorageError::Conflict(newer)) => {
                latest = Some(CommitBatch { commit: newer[0].clone(), ..batch })
            }
            Ok(Outcome::Aborted) | Err(StorageError::Stale(_)) => {}
            Err(error) => panic!("{error}"),
        }
    }
    replaced
}

async fn loses_an_update(seed: u64, hides_promises: bool) -> bool {
    let rng = Mutex::new(fastrand::Rng::with_seed(seed));
    let kv =
        Arc::new(Racing { map: Mutex::default(), late: Mutex::default(), rng, hides_promises });
    let numbers = AtomicU64::new(0);
    let mut sidecars = Vec::new();
    for node in ["a", "b", "c"] {
        let isolation = Some(Arc::new(SkippingClock::default()) as _);
        let store =
            AnnaStore::open(kv.clone(), AnnaOptions { isolation, ..options(node, "1") }).await;
        sidecars.push(run_updates(store.unwrap(), &numbers));
    }
    let replaced = join_all(sidecars).await.concat();
    replaced.iter().collect::<BTreeSet<_>>().len() < replaced.len()
}

#[tokio::test]
async fn no_two_updates_replace_the_same_version() {
    for seed in 0..SEEDS {
        assert!(!loses_an_update(seed, false).await, "seed {seed}");
    }
}

#[tokio::test]
async fn the_races_lose_an_update_without_the_promises() {
    for seed in 0..SEEDS {
        if loses_an_update(seed, true).await {
            return;
        }
    }
    panic!("no schedule needs the promises");
}

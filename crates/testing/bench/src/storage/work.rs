//! What is done to a store, by its own client and through sidecars.

use std::sync::Arc;

use bytes::Bytes;
use tokio::runtime::Handle;

use super::idle::Idle;
use super::{Comparison, Direct, StorageOptions, Store, StoreName, StoreResults};
use crate::BenchError;
use crate::batches::{Library, Shape};
use crate::client::SidecarClient;
use crate::clients::Pace;
use crate::measure::{COMMIT, Stopwatch, Way, Work, measure};
use crate::messages::key;
use crate::run::Run;
use crate::sidecar::{Sidecar, StoreArgs};

/// Numbers and sizes of the values in one commit.
const COMMITS: [(usize, usize); 2] = [(2, 4096), (16, 1024)];
/// About the size of a commit record.
const RECORD_BYTES: usize = 200;
const FUNCTIONS: usize = 2;
const READS_PER_FUNCTION: usize = 2;
/// Number of clients where the rates of commits are compared.
const COMMITTERS: usize = 64;

// The names of the ways.
const OWN_CLIENT: &str = "its own client";
const SIDECAR: &str = "sidecar";
const CACHED: &str = "sidecar, cached";
const STORE: &str = "without a sidecar";
// The names of the steps.
const READ: &str = "read";
const TRANSACTION: &str = "transaction";

/// One store with its clients.
pub(super) struct Subject<'a> {
    options: &'a StorageOptions,
    direct: DirectClient,
    sidecar: Sidecar,
    /// A sidecar without a cache. `None` if the store admits one sidecar only.
    uncached: Option<Sidecar>,
    value: Bytes,
}

/// The store's own client, for threads.
#[derive(Clone)]
struct DirectClient {
    runtime: Handle,
    direct: Arc<dyn Direct>,
}

impl DirectClient {
    fn write(&self, keys: &[String], value: &Bytes) -> Result<(), BenchError> {
        let values = keys.iter().map(|key| (key.clone(), value.clone()));
        self.runtime.block_on(self.direct.write(values.collect()))
    }

    fn read(&self, key: &str) -> Result<(), BenchError> {
        self.runtime.block_on(self.direct.read(key)).map(drop)
    }
}

impl<'a> Subject<'a> {
    /// Starts the sidecars, and writes each key once through the sidecar and once directly.
    pub(super) fn start(
        run: &Run,
        options: &'a StorageOptions,
        runtime: &Handle,
        store: &Store,
        name: StoreName,
    ) -> Result<Self, BenchError> {
        run.step(format!("{name:?}: writing the keys"));
        let sidecar = Sidecar::start(run, &format!("{name:?}-cached"), &store.args, &[])?;
        let uncached = [("--cache-bytes-max", "1"), ("--port-offset", "10")];
        let uncached = || Sidecar::start(run, &format!("{name:?}"), &store.args, &uncached);
        let uncached = store.is_shared.then(uncached).transpose()?;
        let direct = DirectClient { runtime: runtime.clone(), direct: store.direct.clone() };
        let value = vec![7; options.value_bytes].into();
        SidecarClient::connect(&sidecar.ipc_dir)?.fill(options.keys, &value)?;
        (0..options.keys).try_for_each(|number| direct.write(&[key(number)], &value))?;
        Ok(Self { options, direct, sidecar, uncached, value })
    }

    pub(super) fn measure(
        &self,
        run: &Run,
        store: &Store,
        name: StoreName,
    ) -> Result<StoreResults, BenchError> {
        let StorageOptions { rate, clients, keys, .. } = *self.options;
        let reads = self.compare(run, format!("reads at {rate}/s"), self.reads()?)?;
        let what = format!("the paper's transaction, {clients} clients");
        let transactions = self.compare(run, what, self.paper()?)?;
        let idle = Idle::measure(&self.sidecar)?;
        // Last, because the commits leave values of other sizes.
        let library = self.library(run, store)?;
        let (mut comparisons, mut rates) = (vec![reads, transactions], Vec::new());
        for (writes, bytes) in COMMITS {
            let shape = Shape::new(writes, bytes, keys);
            let [single, concurrent] = self.commits(run, &shape, library.as_ref())?;
            comparisons.push(single);
            rates.push(concurrent);
        }
        comparisons.extend(rates);
        Ok(StoreResults { store: name, comparisons, idle })
    }

    fn compare(
        &self,
        run: &Run,
        what: String,
        ways: Vec<Way<'_>>,
    ) -> Result<Comparison, BenchError> {
        run.step(&what);
        let ways = measure(ways, self.options.rounds, self.options.seconds_per_round)?;
        Ok(Comparison { what, ways })
    }

    /// The store without a sidecar. `None` if the store needs other environment variables than this process has.
    fn library(&self, run: &Run, store: &Store) -> Result<Option<Library>, BenchError> {
        let own = || StoreArgs::embedded(run, &crate::run::new_name());
        let args = if store.is_shared { store.args.clone() } else { own() };
        args.env.is_empty().then(|| Library::open(&self.direct.runtime, &args)).transpose()
    }

    fn reads(&self) -> Result<Vec<Way<'static>>, BenchError> {
        let direct = self.direct.clone();
        let direct = self.paced(move |key| direct.read(&key));
        let mut ways = vec![Way::new(OWN_CLIENT, None, vec![direct])];
        let sidecars = [(SIDECAR, self.uncached.as_ref()), (CACHED, Some(&self.sidecar))];
        for (name, sidecar) in sidecars {
            let Some(sidecar) = sidecar else { continue };
            let mut client = SidecarClient::connect(&sidecar.ipc_dir)?;
            let reads = self.paced(move |key| client.get(None, &[key]).map(drop));
            ways.push(Way::new(name, None, vec![reads]));
        }
        Ok(ways)
    }

    /// Reads any keys at the rate that the user wants.
    fn paced(
        &self,
        mut read: impl FnMut(String) -> Result<(), BenchError> + Send + 'static,
    ) -> Work<'static> {
        let (keys, mut pace) = (self.options.keys, Pace::new(self.options.rate));
        Box::new(move || {
            let began = pace.wait();
            read(key(fastrand::usize(..keys)))?;
            Ok(vec![(READ, began.elapsed())])
        })
    }

    /// The store's own client makes each write visible at once. The sidecar makes them visible together.
    fn paper(&self) -> Result<Vec<Way<'static>>, BenchError> {
        let keys = self.options.keys;
        let direct = |_| -> Work<'static> {
            let (direct, value) = (self.direct.clone(), self.value.clone());
            Box::new(move || {
                let watch = Stopwatch::start();
                for _ in 0..FUNCTIONS {
                    (0..READS_PER_FUNCTION).try_for_each(|_| direct.read(&popular_key(keys)))?;
                    direct.write(&[popular_key(keys)], &value)?;
                }
                Ok(watch.stop(TRANSACTION))
            })
        };
        let through_sidecar = |_| {
            let value = self.value.clone();
            let mut client = SidecarClient::connect(&self.sidecar.ipc_dir)?;
            let work: Work<'static> = Box::new(move || {
                let watch = Stopwatch::start();
                let txn = client.start()?;
                for _ in 0..FUNCTIONS {
                    for _ in 0..READS_PER_FUNCTION {
                        client.get(Some(&txn), &[popular_key(keys)])?;
                    }
                    client.put(Some(&txn), &[popular_key(keys)], &value)?;
                }
                client.commit(&txn)?;
                Ok(watch.stop(TRANSACTION))
            });
            Ok(work)
        };
        let clients = 0..self.options.clients;
        let through_sidecar =
            clients.clone().map(through_sidecar).collect::<Result<_, BenchError>>()?;
        Ok(vec![
            Way::new(OWN_CLIENT, None, clients.map(direct).collect()),
            Way::new(SIDECAR, None, through_sidecar),
        ])
    }

    /// Compares the commits of one client, and then those of many clients.
    fn commits(
        &self,
        run: &Run,
        shape: &Shape,
        library: Option<&Library>,
    ) -> Result<[Comparison; 2], BenchError> {
        let direct = |clients| {
            Way::new(OWN_CLIENT, None, (0..clients).map(|_| self.direct_writes(shape)).collect())
        };
        let without_sidecar = |clients| {
            let commits =
                |library| (0..clients).map(|_| Library::commits(library, shape)).collect();
            library.map(|library| Way::new(STORE, None, commits(library)))
        };
        let client = SidecarClient::connect(&self.sidecar.ipc_dir)?.commits(shape.clone());
        let single = [direct(1), Way::new(SIDECAR, None, vec![client])];
        let single = single.into_iter().chain(without_sidecar(1)).collect();
        let many = std::iter::once(direct(COMMITTERS)).chain(without_sidecar(COMMITTERS)).collect();
        let what = format!("commits of {} x {} B", shape.writes, shape.value.len());
        let concurrent = format!("{what}, {COMMITTERS} clients");
        Ok([self.compare(run, what, single)?, self.compare(run, concurrent, many)?])
    }

    /// Writes as many bytes as a commit does.
    fn direct_writes(&self, shape: &Shape) -> Work<'static> {
        let (direct, shape) = (self.direct.clone(), shape.clone());
        Box::new(move || {
            let values = shape.any_keys().into_iter().map(|key| (key, shape.value.clone()));
            let record = ("bench-record".to_owned(), vec![7; RECORD_BYTES].into());
            let values = values.chain([record]).collect();
            let watch = Stopwatch::start();
            direct.runtime.block_on(direct.direct.write(values))?;
            Ok(watch.stop(COMMIT))
        })
    }
}

/// Key n is used 1/n as often as the first key (Zipf's law).
fn popular_key(keys: usize) -> String {
    key((keys as f64).powf(fastrand::f64()) as usize - 1)
}

//! The store of an ephemeral sidecar. It has one connection, and sends nothing while the sidecar has no requests.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::future::{join, join3, join4};

use super::{
    Fault, FaultKind, Info, Names, OpenError, Purpose, RedisOptions, RedisStore, Server, Target,
    Topology, info, open, permissions,
};
use aft_storage::runtime::within;
use aft_storage::{ClockReading, StorageError};

impl RedisStore {
    /// Opens the store for an ephemeral sidecar. If the prefix is claimed already, that takes one round trip, and permissions are
    /// not checked. The sidecar of a command that `only_reads` claims no prefix, and stores no summaries.
    pub fn open_ephemeral(
        options: RedisOptions,
        only_reads: bool,
    ) -> BoxFuture<'static, Result<Self, OpenError>> {
        Box::pin(async move {
            let failed = |fault| OpenError::of(&*options.servers, fault);
            let timeout = options.timeout;
            let target = Target { topology: Topology::One, purpose: Purpose::Read, timeout };
            let connected =
                within(&*options.runtime, timeout, options.servers.connect(target)).await;
            let silent = || Fault::new(FaultKind::NotSent, format!("no answer within {timeout:?}"));
            let connection = connected.unwrap_or_else(|| Err(silent())).map_err(failed)?;
            let mut server = Server::on_one_connection(&options, target, connection);
            let (about, hashes, claim) = join3(
                join(server.ask::<Info>(info::question()), server.check()),
                server.load_scripts(),
                open::read_claim(&server, &options),
            )
            .await;
            let (info, checked) = about;
            if info.map_err(failed)?.topology() == Topology::Cluster {
                return Err(OpenError::EphemeralCluster(options.servers.to_string()));
            }
            options.servers.check(Topology::One)?;
            checked.map_err(failed)?;
            server.hashes = hashes.map_err(failed)?;
            if let Some(why) = server.refusal_at_start() {
                return Err(OpenError::Unsafe { why });
            }
            if server.has_replicas() {
                // From now on, commits wait even if the replica is cut off.
                server.options.wait = options.wait.or(Some(1));
            }
            let names = if claim? == Some((open::FORMAT, 1)) {
                Names::new(&options.prefix, 1)
            } else {
                permissions::look(&options, !only_reads).await?;
                open::claim(&server, &options, !only_reads).await?.0
            };
            // Such a store was copied out of a cluster.
            if names.partitions().len() > 1 {
                return Err(OpenError::EphemeralCluster(options.servers.to_string()));
            }
            let mut store = Self::on(Arc::new(server), options, names, false);
            if only_reads {
                store.omit_write_sets_above(usize::MAX);
            }
            store.answer_without_log();
            Ok(store)
        })
    }

    /// See [`Storage::check_in`](aft_storage::Storage::check_in). The four commands share one round trip.
    pub(super) async fn read_status(&self) -> Result<ClockReading, StorageError> {
        // The log has these versions, and each look-up indexes the log first.
        self.pending.lock().clear();
        let asked = self.options.runtime.since_boot();
        let format = open::check_format_again(&self.server, &self.options);
        let (wall_ns, history, is_wrong_server, format) =
            join4(self.wall_ns(), self.history(), self.server.check(), format).await;
        let slack = self.options.runtime.since_boot().saturating_sub(asked);
        let reading = ClockReading { wall_ns: wall_ns?, slack };
        history?;
        format?;
        if is_wrong_server? {
            self.server.reconnect();
        }
        match self.server.is_replica() {
            true => Err(StorageError::Refused("the Redis server is a replica".to_owned())),
            false => Ok(reading),
        }
    }
}

//! The [hints](aft_storage::hints) of a single server. The script that decides a commit publishes its hint, which costs next to
//! nothing without subscribers. A user without the permission for that still commits.

use std::future::ready;
use std::time::Duration;

use futures_util::StreamExt;

use super::{Command, Fault, FaultKind, RedisStore};
use aft_core::Commit;
use aft_storage::StorageError;
use aft_storage::hints::{Hint, Hints, Reach};
use aft_storage::runtime::within;

/// A subscription that gets no hint of its own within this time gets none at all.
const PROBE_WITHIN: Duration = Duration::from_secs(3);

impl RedisStore {
    /// All databases of a server share its channels.
    fn channels(&self) -> String {
        format!("{}hints:{}:", self.options.prefix, self.options.servers.database())
    }

    /// Adds the common beginning of the channels and the hint to the call that decides a commit. Both are empty in a cluster, where
    /// each hint would go to all servers.
    pub(super) fn with_hint(&self, call: Command, commit: &Commit) -> Command {
        match self.only_partition() {
            Some(_) => {
                call.arg(self.channels()).arg(Hint::of(commit).encode(self.options.instance))
            }
            None => call.arg("").arg(""),
        }
    }

    pub(super) async fn listen(&self, reach: Reach) -> Result<Hints, StorageError> {
        if self.only_partition().is_none() {
            return Err(StorageError::Unsuitable("a Redis cluster sends no hints".into()));
        }
        let (channel, runtime) = (self.channels() + reach.name(), &*self.options.runtime);
        let subscribing = self.options.servers.subscribe(&channel);
        let silent = || Err(Fault::new(FaultKind::NotSent, "the server is silent"));
        let texts = within(runtime, self.options.timeout, subscribing).await.unwrap_or_else(silent);
        let mut texts = texts.map_err(explained)?;
        let probe = Command::new("PUBLISH").arg(&channel).arg(Hint::default().encode(0));
        self.server.ask::<u64>(probe).await.map_err(explained)?;
        match within(runtime, PROBE_WITHIN, texts.next()).await {
            Some(Some(_)) => {}
            Some(None) => return Err(StorageError::Refused("the connection broke".into())),
            None => {
                return Err(StorageError::Unsuitable(format!("no message arrives on {channel}")));
            }
        }
        let own = self.options.instance;
        Ok(texts.filter_map(move |text| ready(Hint::decode(&text, own))).boxed())
    }
}

fn explained(fault: Fault) -> StorageError {
    let why = fault.why.to_lowercase();
    if !["noperm", "no permissions", "unknown command"].iter().any(|text| why.contains(text)) {
        return fault.into();
    }
    let remedy = "the Redis user needs +publish, +subscribe, and the channels below the prefix";
    StorageError::Unsuitable(format!("{remedy}: {}", fault.why))
}

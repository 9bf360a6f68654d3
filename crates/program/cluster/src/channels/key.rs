//! The cluster key of a running daemon. The daemon follows changes of the file, so a rotation needs no restart.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use aft_grpc_http::FromFiles;
use aft_link::{ClusterKey, KeyFile};
use aft_storage::clock::wall_ns;

/// How often the file is read.
const READ_EACH: Duration = Duration::from_secs(1);
/// The log warns this long before the key expires.
const WARNED_BEFORE: Duration = Duration::from_secs(30 * 86_400);

#[derive(Clone)]
pub(super) struct WatchedKey(Arc<FromFiles<ClusterKey>>);

impl WatchedKey {
    /// Reads the file. The error names the path.
    pub(super) fn open(path: &Path) -> Result<Self, String> {
        let parse = |files: &[Vec<u8>]| {
            KeyFile::parse(&files.concat()).and_then(ClusterKey::new).map_err(|why| why.to_string())
        };
        Ok(Self(Arc::new(FromFiles::open_private(path.to_owned(), parse)?)))
    }

    pub(super) fn current(&self) -> Arc<ClusterKey> {
        self.0.get()
    }

    /// Reads the file again and again, and warns once of each key that expires soon.
    pub(super) async fn follow(self) {
        let mut warned = None;
        loop {
            let expires = self.current().file().expires();
            let is_soon = expires < Duration::from_nanos(wall_ns()) + WARNED_BEFORE;
            if is_soon && warned.replace(expires) != Some(expires) {
                tracing::warn!(
                    event = "link.key_expires",
                    "other daemons accept the cluster key only until {}; rotate it with aft keys",
                    shown(expires)
                );
            }
            tokio::time::sleep(READ_EACH).await;
            let file = self.0.clone();
            // A panic has been logged, and the key stays.
            let _ = tokio::task::spawn_blocking(move || file.refresh()).await;
        }
    }

    pub(super) fn metrics(&self) -> String {
        let (name, key) = ("aft_cluster_key_expiry_timestamp_seconds", self.current());
        let help = "Time at which the cluster key in use expires, in seconds since the Unix epoch. The label names the accepted keys, the one in use first";
        let (keys, expires) = (key.file().fingerprints(), key.file().expires().as_secs());
        format!(
            "# HELP {name} {help}\n# TYPE {name} gauge\n{name}{{keys=\"{keys}\"}} {expires}\n\n"
        )
    }
}

fn shown(time: Duration) -> impl std::fmt::Display {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + time)
}

/// Says which keys a file has. Fails if a daemon cannot use the file, or if other daemons refuse its key today.
pub fn describe_key(path: &Path) -> Result<String, String> {
    let key = WatchedKey::open(path)?.current();
    let (keys, expires) = (key.file().fingerprints(), key.file().expires());
    // A certificate is valid during the whole of its last second.
    if expires.as_secs() < Duration::from_nanos(wall_ns()).as_secs() {
        let (path, expired) = (path.display(), shown(expires));
        return Err(format!("the key in {path} has expired at {expired}; rotate it with aft keys"));
    }
    Ok(format!("keys={keys} expires={} next={}", shown(expires), key.file().rotation().next_step()))
}

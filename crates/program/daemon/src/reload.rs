//! SIGHUP: the sidecar reads the list of peers from its configuration file again. All other options need a restart.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::signal::unix::Signal;

use aft_cluster::members::{Members, names};
use aft_config::{Config, ConfigError, Value};

/// A configuration file that can be read again.
#[derive(Clone)]
pub struct ConfigFile {
    /// Path of the file.
    pub path: PathBuf,
    /// Puts the configuration together once more: command line, environment and file.
    pub load: Arc<dyn Fn() -> Result<Loaded, ConfigError> + Send + Sync>,
}

/// A configuration with the text of each option, to see which options have changed.
#[derive(Debug, Clone)]
pub struct Loaded {
    /// The typed options.
    pub config: Config,
    /// The same options as text.
    pub values: Vec<Value>,
}

impl Loaded {
    /// Whether a flag, a variable or the file gives an option.
    pub(super) fn is_given(&self, name: &str) -> bool {
        self.values.iter().any(|value| value.name == name && value.is_given)
    }
}

/// Reads the file again at each signal. `loaded` is the configuration in effect; `members` is `None` if the node has no
/// sockets for other nodes.
pub(super) async fn on_signal(
    mut signal: Signal,
    file: Option<ConfigFile>,
    mut loaded: Loaded,
    members: Option<Members>,
) {
    while signal.recv().await.is_some() {
        let Some(file) = &file else {
            tracing::warn!(
                event = "reload.ignored",
                "SIGHUP is ignored, because there is no --config file to read again"
            );
            continue;
        };
        let new = match load_again(file.clone()).await {
            Ok(new) => new,
            Err(error) => {
                tracing::error!(
                    event = "reload.failed",
                    "SIGHUP: the peers stay as they were: {error}"
                );
                continue;
            }
        };
        let others = changed(&loaded.values, &new.values);
        if !others.is_empty() {
            tracing::warn!(
                event = "reload.needs_restart",
                "SIGHUP: these changed options need a restart: {}",
                others.join(", ")
            );
        }
        let (before, after): (BTreeSet<_>, BTreeSet<_>) = (
            loaded.config.cluster.peers().into_iter().collect(),
            new.config.cluster.peers().into_iter().collect(),
        );
        if before == after {
            tracing::warn!(
                event = "reload.peers_unchanged",
                "SIGHUP: the peers are the same as before"
            );
            continue;
        }
        let Some(members) = &members else {
            tracing::error!(
                event = "reload.needs_restart",
                "SIGHUP: a restart is needed for the first peers, because the node has no sockets for peers"
            );
            continue;
        };
        tracing::warn!(
            event = "reload.peers_changed",
            added = names(after.difference(&before)),
            removed = names(before.difference(&after)),
            peers = after.len(),
            "SIGHUP: the peers have changed"
        );
        members.set_peers(after);
        loaded.config.cluster.peer = new.config.cluster.peer;
    }
}

/// Reads the file in a thread of its own, because reading may block.
async fn load_again(file: ConfigFile) -> Result<Loaded, ConfigError> {
    let path = file.path.clone();
    let loading = tokio::task::spawn_blocking(move || {
        check_regular(&file.path)?;
        (file.load)()
    });
    loading.await.unwrap_or_else(|error| Err(ConfigError::Read { path, source: error.into() }))
}

/// Refuses a pipe: the pipe gave its text at the start, and a second read would block.
fn check_regular(path: &Path) -> Result<(), ConfigError> {
    if std::fs::metadata(path).is_ok_and(|found| !found.is_file()) {
        let source = std::io::Error::other("it is not a regular file");
        return Err(ConfigError::Read { path: path.to_owned(), source });
    }
    Ok(())
}

/// Names of the options that differ, without the list of peers.
fn changed(old: &[Value], new: &[Value]) -> Vec<String> {
    // Another store has other options, so the lists may differ in length.
    let before = |name: &str| old.iter().find(|old| old.name == name).map(|old| &old.texts);
    let differs = |new: &&Value| new.name != "peer" && before(&new.name) != Some(&new.texts);
    new.iter().filter(differs).map(|new| new.name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_options_are_named() {
        let value = |name: &str, text: &str| Value {
            name: name.into(),
            group: String::new(),
            texts: vec![text.into()],
            is_given: true,
            is_secret: false,
        };
        let old = [value("peer", "10.0.0.1"), value("txn-max", "7"), value("keys-max", "9")];
        let new = [value("peer", "10.0.0.2"), value("txn-max", "8"), value("keys-max", "9")];
        assert_eq!(changed(&old, &new), ["txn-max"]);
    }

    /// A second read of a pipe would block until another process writes to the pipe.
    #[tokio::test]
    async fn a_pipe_is_not_read_again() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("pipe");
        let (kind, mode) = (rustix::fs::FileType::Fifo, rustix::fs::Mode::RUSR);
        rustix::fs::mknodat(rustix::fs::CWD, &path, kind, mode, 0).unwrap();
        let file = ConfigFile { path, load: Arc::new(|| unreachable!("the pipe is not read")) };
        let error = load_again(file).await.unwrap_err();
        assert!(error.to_string().contains("not a regular file"), "{error}");
    }
}

//! The child that holds an embedded store, and when it gives way to a new child.
//!
//! Workers that are restarted one by one always keep one client connected, so the first child would never end by itself.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::Path;

use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use super::Options;
use crate::directory_files::DirectoryFiles;
use aft_config::Config;
use aft_store_embedded::fingerprint;

/// The holder describes itself in this file of the socket directory.
const NOTE_FILE: &str = ".aft.child";
/// Has the process id of the sidecar, as the sidecar sees it.
const LOCK_FILE: &str = ".aft.lock";

/// A child that serves an embedded store, or would like to.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Holder {
    pid: u32,
    /// The [`fingerprint`] of the store that the child has opened.
    store: Option<String>,
    rank: Rank,
}

/// A child gives way only to one of a higher rank, so two programs do not take the store from each other in turn. The first
/// field counts most.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Rank {
    /// A command does not know the application's flags.
    is_of_application: bool,
    version: Vec<u64>,
    /// When the program's file was installed, in seconds and nanoseconds.
    installed: (i64, i64),
    serves_http: bool,
}

impl Holder {
    pub(super) fn of_this_process(config: &Config, options: Options) -> Self {
        let numbers =
            env!("CARGO_PKG_VERSION").split(['.', '-']).map_while(|part| part.parse().ok());
        let program = fs::metadata("/proc/self/exe");
        let rank = Rank {
            is_of_application: !options.is_for_command,
            version: numbers.collect(),
            installed: program.map(|file| (file.ctime(), file.ctime_nsec())).unwrap_or_default(),
            serves_http: config.network.http.is_some(),
        };
        Self { pid: std::process::id(), store: None, rank }
    }

    /// Notes that this process has opened the store.
    pub(super) fn note(&mut self, config: &Config) {
        self.store = fingerprint(&config.store.data_dir);
        if let Err(error) =
            crate::admin_note::replace(&config.serving.ipc_dir.join(NOTE_FILE), &self.text())
        {
            tracing::warn!(
                event = "child.not_noted",
                "the next aft.start will replace this sidecar: {error}"
            );
        }
    }

    /// Without its note, the next child would take this one for an older release, and replace it.
    pub(super) fn keep_note(&self, directory: &Path, files: &mut DirectoryFiles) {
        files.keep_text(directory.join(NOTE_FILE), self.text());
    }

    fn text(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Whether the directory no longer has the store that this child has opened.
    pub(super) fn has_lost_store(&self, data_dir: &Path) -> bool {
        // A directory that cannot be read now, as without a free descriptor, proves nothing.
        let is_gone = || matches!(data_dir.join("db").try_exists(), Ok(false));
        let differs =
            |own: &String| fingerprint(data_dir).map_or_else(is_gone, |found| found != *own);
        self.store.as_ref().is_some_and(differs)
    }

    pub(super) fn succession<'a>(&'a self, config: &'a Config) -> Succession<'a> {
        Succession { own: self, config, asked: None }
    }

    /// The child with this process id. One without a note is of release 0.4.0.
    fn read(directory: &Path, pid: u32) -> Self {
        let noted = fs::read(directory.join(NOTE_FILE)).ok();
        let noted = noted.and_then(|text| serde_json::from_slice::<Self>(&text).ok());
        let rank = Rank { is_of_application: true, ..Rank::default() };
        noted.filter(|noted| noted.pid == pid).unwrap_or(Self { pid, store: None, rank })
    }

    /// Whether the program's file was deleted or replaced, as by a deployment of an older version.
    fn is_uninstalled(&self) -> bool {
        fs::metadata(format!("/proc/{}/exe", self.pid)).is_ok_and(|file| file.nlink() == 0)
    }
}

/// Decides for a new child whether it joins the holder, or replaces it.
pub(super) struct Succession<'a> {
    own: &'a Holder,
    config: &'a Config,
    /// The holder that was asked to end. A second signal would cut its drain short.
    asked: Option<Pid>,
}

impl Succession<'_> {
    /// Whether the sidecar at the other end may serve on. If not, asks it to end.
    pub(super) fn may_join(&mut self, sidecar: &UnixStream) -> bool {
        let directory = &self.config.serving.ipc_dir;
        let pid = fs::read_to_string(directory.join(LOCK_FILE)).ok();
        // A holder that was asked to end may have gone since the connection was made. Then the next look decides.
        let is_unasked = self.asked.is_none();
        let Some(pid) = pid.and_then(|text| text.trim().parse().ok()) else { return is_unasked };
        let holder = Holder::read(directory, pid);
        let has_lost_store = holder.has_lost_store(&self.config.store.data_dir);
        let is_outdated = holder.rank < self.own.rank
            || self.own.rank.is_of_application && holder.is_uninstalled();
        if !has_lost_store && !is_outdated {
            return true;
        }
        // In another container, the same number means another process.
        let peer = rustix::net::sockopt::socket_peercred(sidecar).map(|peer| peer.pid);
        let Some(peer) = peer.ok().filter(|peer| Pid::as_raw(Some(*peer)).cast_unsigned() == pid)
        else {
            // A holder without its store ends by itself.
            return !has_lost_store && is_unasked;
        };
        if self.asked.replace(peer) != Some(peer) {
            tracing::info!(
                event = "child.replacing",
                pid,
                "asking the sidecar of this store to end"
            );
            // The holder may have ended just now.
            let _ = kill_process(peer, Signal::TERM);
        }
        false
    }
}

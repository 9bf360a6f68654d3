//! `aft keys`: makes the secret of a cluster, and replaces it step by step.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use aft_cluster::channels::describe_key;
use aft_link::{KeyError, KeyFile};
use aft_options::units::seconds;
use aft_storage::clock::wall_ns;
use clap::{Args, Subcommand};
use tempfile::NamedTempFile;

use super::{admin, output};

/// The default of --valid-for.
const TEN_YEARS: Duration = Duration::from_secs(3_650 * 86_400);
/// A key file has about 3,000 bytes at most.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Make the key with which the daemons of a cluster trust each other, and rotate it.
///
/// The file is the cluster's secret. Give a copy to each sidecar, manager and load balancer, as --cluster-key. The daemons
/// read a changed file within seconds.
///
/// A rotation has three steps: add, use and retire. After each step, give the file to all daemons, and wait until all have
/// read it. Each command prints the names of the accepted keys, which the daemons show in the metric
/// aft_cluster_key_expiry_timestamp_seconds.
#[derive(Args)]
#[command(after_long_help = EXAMPLES)]
pub struct KeysArgs {
    #[command(subcommand)]
    action: Action,
}

const EXAMPLES: &str = "Examples:
  aft keys new cluster.pem
  aft sidecar --ip 10.0.0.21 --manager 10.0.0.9 --storage redis --cluster-key cluster.pem";

#[derive(Subcommand)]
enum Action {
    /// Write the key of a new cluster
    New {
        #[command(flatten)]
        key: NewKey,
        /// Keep an existing file, and do not fail because of it
        #[arg(long)]
        if_missing: bool,
    },
    /// First step of a rotation: accept a new key as well
    Add(NewKey),
    /// Second step: use the new key, and still accept the previous one
    Use(FileArg),
    /// Last step: no longer accept the previous key
    Retire(FileArg),
    /// Print the names of the keys, the expiry, and the next step of a rotation. Fails if the key has expired
    Show(FileArg),
}

#[derive(Args)]
struct FileArg {
    /// The key file
    file: PathBuf,
}

#[derive(Args)]
struct NewKey {
    /// The key file
    file: PathBuf,
    /// Time after which the new key expires [default: 3650d]
    #[arg(long, value_name = "DURATION", value_parser = seconds(1.0..=3_155_760_000.0))]
    valid_for: Option<Duration>,
}

pub fn run(args: &KeysArgs) -> ExitCode {
    admin::finish(act(&args.action).and_then(describe_key).map(output::print_line))
}

/// Returns the path of the file.
fn act(action: &Action) -> Result<&Path, String> {
    match action {
        Action::New { key, if_missing: true } if key.file.exists() => Ok(&key.file),
        Action::New { key, .. } => create(&key.file, key.valid_for).map(|()| &*key.file),
        Action::Add(NewKey { file, valid_for }) => {
            change(file, |keys| keys.add(now(), valid_for.unwrap_or(TEN_YEARS)))
        }
        Action::Use(FileArg { file }) => change(file, KeyFile::use_next),
        Action::Retire(FileArg { file }) => change(file, KeyFile::retire),
        Action::Show(FileArg { file }) => Ok(file),
    }
}

fn now() -> Duration {
    Duration::from_nanos(wall_ns())
}

/// Writes the key of a new cluster. Only the user can read the file.
pub(super) fn create(path: &Path, valid_for: Option<Duration>) -> Result<(), String> {
    let keys = KeyFile::generate(now(), valid_for.unwrap_or(TEN_YEARS));
    let draft = draft(path, &keys.map_err(|why| why.to_string())?);
    match draft.and_then(|draft| Ok(draft.persist_noclobber(path)?)) {
        Ok(_) => Ok(()),
        Err(why) if why.kind() == ErrorKind::AlreadyExists => Err(format!(
            "{} exists, and a cluster may depend on it; aft keys add begins a rotation",
            path.display()
        )),
        Err(why) => Err(format!("cannot write {}: {why}", path.display())),
    }
}

/// Replaces the file at once, so that a daemon never reads a part of it. Owner and permissions stay.
fn change(
    path: &Path,
    step: impl FnOnce(KeyFile) -> Result<KeyFile, KeyError>,
) -> Result<&Path, String> {
    // The new key would be as open as the old one.
    aft_grpc_http::check_private(path)?;
    let (shown, mut text) = (path.display(), Vec::new());
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut text));
    read.map_err(|why| format!("cannot read {shown}: {why}"))?;
    let keys = KeyFile::parse(&aft_grpc_http::text_file::normalized(&text)).and_then(step);
    let keys = keys.map_err(|why| format!("{shown}: {why}"))?;
    let replace = || {
        let (target, before) = (path.canonicalize()?, fs::metadata(path)?);
        let draft = draft(&target, &keys)?;
        fchown(&draft, Some(before.uid()), Some(before.gid()))?;
        draft.as_file().set_permissions(before.permissions())?;
        Ok::<_, io::Error>(draft.persist(target)?)
    };
    replace().map(|_| path).map_err(|why| format!("cannot write {shown}: {why}"))
}

/// A temporary file beside `path`, whose content is on the disk.
fn draft(path: &Path, keys: &KeyFile) -> io::Result<NamedTempFile> {
    let path = std::path::absolute(path)?;
    let mut draft = NamedTempFile::new_in(path.parent().unwrap_or(&path))?;
    draft.write_all(keys.to_pem().as_bytes())?;
    draft.as_file().sync_all()?;
    Ok(draft)
}

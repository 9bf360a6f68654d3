//! Finds the Python, the checkout and the adapter for a cluster with Cloudburst, and names all that they lack.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::{Deserialize, Serialize};

use super::{Failure, Result};

const PROGRAM: &str = include_str!("check.py");
pub(super) const RELEASE: &str = env!("CARGO_PKG_VERSION");
const ADAPTER: &str = "aft_cloudburst";

/// A Python that can run the adapter's executors. All paths are absolute.
#[derive(Serialize, Deserialize)]
pub(super) struct Installation {
    pub(super) python: PathBuf,
    /// The checkout with Cloudburst's own client, if the user has named one.
    pub(super) checkout: Option<PathBuf>,
    /// The adapter's package. `None` if the Python finds it by itself.
    adapter: Option<PathBuf>,
    /// The user's `PYTHONPATH` at the start of the cluster.
    inherited_path: Vec<PathBuf>,
}

/// What `check.py` prints.
#[derive(Deserialize)]
struct Findings {
    python: PathBuf,
    /// Each missing part, with its remedy.
    missing: Vec<String>,
}

impl Installation {
    /// Fails with a list of all missing parts. Starts no daemon, and leaves no file.
    pub(super) fn check(checkout: Option<&Path>, python: Option<&Path>) -> Result<Self> {
        let here = Path::new(".");
        let checkout = checkout.or(here.join("cloudburst/client").is_dir().then_some(here));
        let mut installation = Self {
            python: program(python.unwrap_or(Path::new("python3")))?,
            checkout: checkout.map(absolute).transpose()?,
            adapter: adapter_beside_this_program(),
            inherited_path: inherited_path(),
        };
        installation.python = installation.require_parts(installation.checkout.as_deref())?;
        Ok(installation)
    }

    /// Looks for the adapter of this release after an upgrade. A checkout that is gone must not keep the data from its user.
    pub(super) fn find_adapter_again(&mut self) -> Result<()> {
        let mut path = inherited_path();
        self.inherited_path.retain(|folder| !path.contains(folder));
        path.append(&mut self.inherited_path);
        self.inherited_path = path;
        self.adapter = adapter_beside_this_program();
        self.require_parts(None).map(drop)
    }

    /// Checks the needs of executors, and of the client in a checkout. Returns the path that the Python reports.
    fn require_parts(&self, checkout: Option<&Path>) -> Result<PathBuf> {
        let findings = self.examine(checkout)?;
        if !findings.missing.is_empty() {
            return Err(Failure(format!(
                "nothing was started, because Cloudburst needs these parts:\n  - {}\nThe Python is {}, and --python \
                 chooses another one. docs/cloudburst/move.md describes each step.",
                findings.missing.join("\n  - "),
                findings.python.display(),
            )));
        }
        Ok(findings.python)
    }

    fn examine(&self, checkout: Option<&Path>) -> Result<Findings> {
        let scratch = tempfile::tempdir().map_err(Failure::of_file(&std::env::temp_dir()))?;
        let links = scratch.path().join("python");
        self.link_adapter(&links)?;
        let python = self.python.display();
        let remedy = "name a Python 3.6 or newer with --python";
        let ended = Command::new(&self.python)
            .args(["-c", PROGRAM, RELEASE])
            .args(checkout)
            .env("PYTHONPATH", self.python_path(&links)?)
            .current_dir(scratch.path())
            .stdin(Stdio::null())
            .output()
            .map_err(|why| Failure(format!("cannot run {python}: {why}; {remedy}")))?;
        let printed = String::from_utf8_lossy(&ended.stdout);
        serde_json::from_str(printed.lines().last().unwrap_or_default()).map_err(|_| {
            let said = String::from_utf8_lossy(&ended.stderr);
            Failure(format!(
                "{python} cannot check Cloudburst ({}); {remedy}\n{said}",
                ended.status
            ))
        })
    }

    /// Makes the adapter importable from the folder `links`. Its neighbours may be built for another Python.
    pub(super) fn link_adapter(&self, links: &Path) -> Result<()> {
        let Some(adapter) = &self.adapter else { return Ok(()) };
        let link = links.join(ADAPTER);
        // An earlier release may have left its link. If that stays, the next step fails.
        let _ = fs::remove_file(&link);
        fs::create_dir_all(links)
            .and_then(|()| std::os::unix::fs::symlink(adapter, link))
            .map_err(Failure::of_file(links))
    }

    /// The `PYTHONPATH` for Cloudburst's processes and clients.
    pub(super) fn python_path(&self, links: &Path) -> Result<OsString> {
        let links = self.adapter.as_ref().map(|_| links);
        let own: Vec<&Path> = self.checkout.as_deref().into_iter().chain(links).collect();
        let inherited = self.inherited_path.iter().map(PathBuf::as_path);
        let all = own.iter().copied().chain(inherited.filter(|at| !own.contains(at)));
        std::env::join_paths(all).map_err(|_| {
            let why = "PYTHONPATH cannot hold a path with a colon; move the checkout, or choose another --dir";
            Failure(why.to_owned())
        })
    }
}

/// Whether a name or a path that the user has given stands for the Python of an installation.
pub(super) fn is_same_program(given: &Path, installation: &Installation) -> bool {
    let Ok(given) = program(given) else { return false };
    if installation.python.ends_with(&given) {
        return true;
    }
    // The path may have `..` or a link in it, or name a script that starts Python.
    let identity = executable_of(&given).and_then(|python| identity_of(&python));
    identity.is_some() && identity == identity_of(&installation.python)
}

/// The path that a Python reports for itself.
fn executable_of(python: &Path) -> Option<PathBuf> {
    let mut command = Command::new(python);
    command.args(["-c", "import json, sys; print('\\n' + json.dumps(sys.executable))"]);
    let ended = command.stdin(Stdio::null()).output().ok()?;
    serde_json::from_str(String::from_utf8_lossy(&ended.stdout).lines().last()?).ok()
}

/// The real folder and the real file of a Python. Virtual environments share the file, and differ in the folder.
fn identity_of(python: &Path) -> Option<(PathBuf, PathBuf)> {
    Some((python.parent()?.canonicalize().ok()?, python.canonicalize().ok()?))
}

fn inherited_path() -> Vec<PathBuf> {
    let inherited = std::env::var_os("PYTHONPATH").unwrap_or_default();
    std::env::split_paths(&inherited).filter_map(|folder| absolute(&folder).ok()).collect()
}

fn absolute(path: &Path) -> Result<PathBuf> {
    std::path::absolute(path).map_err(Failure::of_file(path))
}

/// A bare name is looked up in `PATH`. Links stay, because a virtual environment's Python is one.
fn program(given: &Path) -> Result<PathBuf> {
    if given.components().count() == 1 { Ok(given.to_owned()) } else { absolute(given) }
}

/// The adapter of this release that pip has installed with this program, or that is in the source of its build.
fn adapter_beside_this_program() -> Option<PathBuf> {
    let program = std::env::current_exe().ok()?;
    let prefix = program.parent()?.parent()?;
    let target = prefix.ancestors().take(2).find(|folder| folder.ends_with("target"));
    let in_source = target.and_then(Path::parent).map(|root| root.join("python"));
    let libraries = fs::read_dir(prefix.join("lib")).into_iter().flatten().flatten();
    let installed = libraries
        .flat_map(|python| ["site-packages", "dist-packages"].map(|name| python.path().join(name)));
    let version = format!("VERSION = \"{RELEASE}\"");
    in_source.into_iter().chain(installed).map(|folder| folder.join(ADAPTER)).find(|adapter| {
        fs::read_to_string(adapter.join("_version.py")).is_ok_and(|text| text.contains(&version))
    })
}

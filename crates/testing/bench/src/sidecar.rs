//! The sidecars under test, each a process of its own.

use std::path::PathBuf;
use std::time::Duration;

use aft_tools::inspect::{self, Inspection};

use crate::run::{Process, Run};
use crate::{BenchError, cannot};

const STATUS_MAX: Duration = Duration::from_secs(10);

/// The options with which a sidecar uses one store.
#[derive(Debug, Clone, Default)]
pub(crate) struct StoreArgs {
    pub(crate) args: Vec<String>,
    pub(crate) env: Vec<(&'static str, &'static str)>,
}

impl StoreArgs {
    /// `storage` is the value of `--storage`.
    pub(crate) fn new(storage: &str, options: &[(&str, &str)]) -> Self {
        let storage = [("--storage", storage)];
        let args = storage.iter().chain(options).map(|(option, value)| format!("{option}={value}"));
        Self { args: args.collect(), env: Vec::new() }
    }

    /// Adds options such as `--name=value`. Each one replaces an earlier option of its name.
    pub(crate) fn override_with(&mut self, options: &[String]) {
        for option in options {
            self.args.retain(|earlier| earlier.split('=').next() != option.split('=').next());
        }
        self.args.extend_from_slice(options);
    }

    /// The embedded store in a directory of the run.
    pub(crate) fn embedded(run: &Run, name: &str) -> Self {
        let dir = run.path(name).display().to_string();
        Self::new("embedded", &[("--data-dir", &dir)])
    }
}

/// A running sidecar.
pub(crate) struct Sidecar {
    pub(crate) process: Process,
    pub(crate) ipc_dir: PathBuf,
    /// The line "ready" with the addresses of the sidecar.
    ready: String,
}

impl Sidecar {
    /// Starts a sidecar. `name` differs from the names of the run's other processes.
    pub(crate) fn start(
        run: &Run,
        name: &str,
        store: &StoreArgs,
        options: &[(&str, &str)],
    ) -> Result<Self, BenchError> {
        Self::launch(run, name, store, options)?.when_ready()
    }

    /// Begins to start a sidecar. [`Self::when_ready`] completes the start.
    pub(crate) fn launch(
        run: &Run,
        name: &str,
        store: &StoreArgs,
        options: &[(&str, &str)],
    ) -> Result<Self, BenchError> {
        let ipc_dir = run.path(name);
        let mut command = run.this_program()?;
        command.args(["sidecar", "--admin", "127.0.0.1:0", "--ipc-dir"]).arg(&ipc_dir);
        command.args(&store.args).envs(store.env.iter().copied());
        command.args(options.iter().map(|(option, value)| format!("{option}={value}")));
        let process = run.spawn(name, &mut command)?;
        Ok(Self { process, ipc_dir, ready: String::new() })
    }

    pub(crate) fn when_ready(self) -> Result<Self, BenchError> {
        Ok(Self { ready: self.process.wait_for("ready")?, ..self })
    }

    /// The address of a port, by its name in the line "ready".
    pub(crate) fn address(&self, name: &str) -> String {
        field(&self.ready, name)
    }

    /// What the sidecar reports at `/status`.
    pub(crate) fn status(&self) -> Result<serde_json::Value, BenchError> {
        let config = ureq::Agent::config_builder().timeout_global(Some(STATUS_MAX)).proxy(None);
        let agent = ureq::Agent::new_with_config(config.build());
        let reply = agent.get(format!("http://{}/status", self.address("admin"))).call();
        reply.and_then(|mut reply| reply.body_mut().read_json()).map_err(cannot("read the status"))
    }

    /// What the sidecar's store contains, and what the node remembers.
    pub(crate) fn inspect(&self) -> Result<Inspection, BenchError> {
        let admin = self.address("admin").parse().map_err(cannot("read the admin address"))?;
        inspect::inspect_node(admin, None).map_err(cannot("inspect the sidecar"))
    }
}

/// The value of `name=value` in a line such as `ready name=value`.
pub(crate) fn field(line: &str, name: &str) -> String {
    let fields = line.split(' ').filter_map(|word| word.split_once('='));
    fields.filter(|(found, _)| *found == name).map(|(_, value)| value.to_owned()).collect()
}

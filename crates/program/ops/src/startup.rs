//! The first steps of every daemon.

use std::io;

use metrics_exporter_prometheus::PrometheusHandle;
use tokio::runtime::Runtime;
use tokio::signal::unix::Signal;

use crate::io_runtime::io_runtime;
use crate::signals::{self, Signals};
use crate::{admin, limits};

/// The operating system refused a resource.
#[derive(Debug, thiserror::Error)]
#[error("the operating system refused {what}: {source}")]
pub struct SystemError {
    what: &'static str,
    source: io::Error,
}

/// Names the resource that an error of the operating system is about.
pub fn system(what: &'static str) -> impl FnOnce(io::Error) -> SystemError {
    move |source| SystemError { what, source }
}

/// What a daemon has before it opens a port or a store.
pub struct Process {
    /// The threads that wait for sockets, stores and timers.
    pub runtime: Runtime,
    /// The metrics, for the admin endpoint.
    pub prometheus: PrometheusHandle,
    /// SIGTERM and SIGINT. They are handled from now on, so a signal during the start also ends the daemon in order.
    pub signals: Signals,
    /// SIGHUP, which waits here until the daemon asks for it.
    pub hangup: Signal,
}

impl Process {
    /// Begins to collect metrics, raises the limit of open files, and handles signals. `stores` names the kinds of stores
    /// that the program was built with.
    pub fn start(stores: String) -> Result<Self, SystemError> {
        let prometheus = admin::install_recorder(stores);
        limits::raise_file_limit();
        let runtime = io_runtime().map_err(system("an asynchronous runtime"))?;
        let _entered = runtime.enter();
        let signals = Signals::listen().map_err(system("handlers of SIGTERM and SIGINT"))?;
        let hangup = signals::hangup().map_err(system("a handler of SIGHUP"))?;
        runtime.spawn(admin::run_metrics_upkeep(prometheus.clone()));
        Ok(Self { runtime, prometheus, signals, hangup })
    }
}

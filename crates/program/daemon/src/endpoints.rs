//! The admin endpoints of a sidecar. A sidecar without one samples nothing.

use std::sync::{Arc, OnceLock};

use super::health::SidecarHealth;
use aft_ops::admin::{Endpoints, PrometheusHandle};

/// Starts what the endpoints share when the first one opens.
pub(super) struct LazyEndpoints {
    health: Arc<SidecarHealth>,
    prometheus: PrometheusHandle,
    started: OnceLock<Endpoints>,
}

impl LazyEndpoints {
    pub(super) fn new(health: Arc<SidecarHealth>, prometheus: PrometheusHandle) -> Self {
        Self { health, prometheus, started: OnceLock::new() }
    }

    /// Must be called within a runtime.
    pub(super) fn get(&self) -> &Endpoints {
        self.started.get_or_init(|| Endpoints::start(self.health.clone(), self.prometheus.clone()))
    }
}

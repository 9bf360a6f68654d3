//! Where the sidecar sends traces.

use aft_ops::traces::url_at;
use clap::Args;

use super::{ConfigError, refused};

/// Where the sidecar sends traces.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Traces")]
pub struct Traces {
    /// URL of an OpenTelemetry collector that takes OTLP over HTTP, such as `http://127.0.0.1:4318`
    ///
    /// Without this option or `OTEL_EXPORTER_OTLP_ENDPOINT`, the sidecar records no traces. A collector that is slow or away costs spans, and slows no request.
    #[arg(id = "otlp-endpoint", long = "otlp-endpoint", value_name = "URL")]
    pub endpoint: Option<String>,
    /// Share of the transactions that are traced, from 0 to 1
    ///
    /// If a client names a trace in its requests, the client decides instead.
    #[arg(id = "otlp-sample", long = "otlp-sample", value_name = "SHARE", default_value = "1")]
    pub share: f64,
}

impl Traces {
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        if !(0.0..=1.0).contains(&self.share) {
            return Err(refused("otlp-sample", "use a share from 0 to 1, such as 0.01"));
        }
        if self.endpoint.as_deref().is_some_and(|endpoint| url_at(endpoint).is_none()) {
            return Err(refused("otlp-endpoint", "use a URL such as http://127.0.0.1:4318"));
        }
        Ok(())
    }
}

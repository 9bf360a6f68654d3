//! Where the sidecar sends traces.

use clap::Args;
use ureq::http::Uri;

use super::{ConfigError, refused};

/// The path at which a collector takes traces.
const PATH: &str = "/v1/traces";

/// Where the sidecar sends traces.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Traces")]
pub struct Traces {
    /// URL of an OpenTelemetry collector that takes OTLP over HTTP, such as `http://127.0.0.1:4318`
    ///
    /// Without this option, the sidecar records no traces. A collector that is slow or away costs spans, and slows no request.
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
        let is_usable = |url: Uri| url.scheme_str() == Some("http") && url.host().is_some();
        if self.url().is_some_and(|url| !url.parse().is_ok_and(is_usable)) {
            let why = "use a URL such as http://127.0.0.1:4318; for TLS, let a collector on this machine pass the traces on";
            return Err(refused("otlp-endpoint", why));
        }
        Ok(())
    }

    /// The URL for requests with traces. `None` if the sidecar records no traces.
    pub fn url(&self) -> Option<String> {
        let base = self.endpoint.as_ref()?.trim_end_matches('/');
        Some(format!("{}{PATH}", base.trim_end_matches(PATH)))
    }
}

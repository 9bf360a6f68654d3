//! One request to the collector, and what its response says.

use serde_json::Value;
use ureq::Agent;
use ureq::http::StatusCode;
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{Connector, TcpConnector};

use super::settings::Settings;
use super::tls::Tls;

/// The longest response that is read, in bytes.
const RESPONSE_BYTES_MAX: u64 = 64 << 10;

/// Why the collector does not have all spans of a request.
#[derive(Debug, thiserror::Error)]
pub(super) enum Loss {
    #[error(transparent)]
    Request(#[from] ureq::Error),
    /// A redirection is not followed, because the headers may be secret.
    #[error("the collector answers with the status {0}")]
    Status(StatusCode),
    #[error("the collector has rejected {spans} spans: {why:.400}")]
    Rejected { spans: u64, why: String },
}

pub(super) struct Collector {
    agent: Agent,
    settings: Settings,
}

impl Collector {
    pub(super) fn new(settings: Settings) -> Result<Self, String> {
        let config = Agent::config_builder().timeout_global(Some(settings.request_within));
        let config = config.max_redirects(0).http_status_as_error(false).proxy(None).build();
        let agent = if settings.url.scheme_str() == Some("https") {
            let connector = ().chain(TcpConnector::default()).chain(Tls::new(&settings)?);
            Agent::with_parts(config, connector, DefaultResolver::default())
        } else {
            Agent::new_with_config(config)
        };
        Ok(Self { agent, settings })
    }

    pub(super) fn send(&self, body: String) -> Result<(), Loss> {
        let mut request = self.agent.post(&self.settings.url).content_type("application/json");
        for (name, value) in &self.settings.headers {
            request = request.header(name, value);
        }
        let mut response = request.send(body)?;
        // A connection is used again only if its response was read.
        let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX).read_to_vec();
        if !response.status().is_success() {
            return Err(Loss::Status(response.status()));
        }
        rejection(&body?).map_or(Ok(()), Err)
    }
}

/// The field `partial_success` of a response. Protobuf's JSON has two spellings of names, and two of numbers.
fn rejection(body: &[u8]) -> Option<Loss> {
    fn field<'a>(of: &'a Value, names: [&str; 2]) -> Option<&'a Value> {
        names.into_iter().find_map(|name| of.get(name))
    }
    let response: Value = serde_json::from_slice(body).ok()?;
    let partial = field(&response, ["partialSuccess", "partial_success"])?;
    let spans = field(partial, ["rejectedSpans", "rejected_spans"])?;
    let spans = spans.as_u64().or_else(|| spans.as_str()?.parse().ok())?;
    let why = field(partial, ["errorMessage", "error_message"]).map(Value::to_string);
    (spans > 0).then(|| Loss::Rejected { spans, why: why.unwrap_or_default() })
}

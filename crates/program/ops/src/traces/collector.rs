//! The collector of traces. OpenTelemetry's exporter makes the requests, and an HTTP client of ours sends them.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::FutureExt;
use opentelemetry::KeyValue;
use opentelemetry_http::{HttpClient, HttpError};
use opentelemetry_otlp::{Protocol, RetryPolicy, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkError;
use opentelemetry_sdk::trace::{SpanData, SpanExporter};
use parking_lot::Mutex;
use serde_json::Value;
use ureq::Agent;
use ureq::http::{HeaderMap, Request, Response, StatusCode};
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
    Export(#[from] OTelSdkError),
    #[error(transparent)]
    Request(#[from] ureq::Error),
    /// A redirection is not followed, because the headers may be secret.
    #[error("the collector answers with the status {0}")]
    Status(StatusCode),
    #[error("the collector has rejected {spans} spans: {why:.400}")]
    Rejected { spans: u64, why: String },
}

pub(super) struct Collector {
    exporter: opentelemetry_otlp::SpanExporter,
    client: Arc<Client>,
}

impl Collector {
    /// `node` is the address of this node.
    pub(super) fn new(settings: &Settings, node: String) -> Result<Self, String> {
        let client = Arc::new(Client::new(settings)?);
        let mut exporter = opentelemetry_otlp::SpanExporter::builder()
            .with_http()
            .with_protocol(Protocol::HttpJson)
            .with_endpoint(settings.url.to_string())
            .with_shared_http_client(client.clone())
            // Newer spans would be dropped while a retry waits.
            .with_retry_policy(RetryPolicy::disabled())
            .build()
            .map_err(|why| why.to_string())?;
        exporter.set_resource(&resource(settings, node));
        Ok(Self { exporter, client })
    }

    pub(super) fn send(&self, spans: Vec<SpanData>) -> Result<(), Loss> {
        // The client blocks, so the first poll completes the export.
        let exported = self.exporter.export(spans).now_or_never();
        exported
            .unwrap_or_else(|| Err(OTelSdkError::InternalFailure("it has not ended".into())))?;
        self.client.loss.lock().take().map_or(Ok(()), Err)
    }
}

/// The attributes of this process. Those of the user replace ours.
fn resource(settings: &Settings, node: String) -> Resource {
    let given = settings.resource.iter().cloned().map(|(key, value)| KeyValue::new(key, value));
    Resource::builder_empty()
        .with_service_name("aft")
        .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
        .with_attribute(KeyValue::new("service.instance.id", node))
        .with_attributes(given)
        .build()
}

#[derive(Debug)]
struct Client {
    agent: Agent,
    headers: HeaderMap,
    /// What the last request has lost. The exporter would hide the cause of a failure, and the number of rejected spans.
    loss: Mutex<Option<Loss>>,
}

#[async_trait]
impl HttpClient for Client {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        *self.loss.lock() = self.send(request).err();
        Ok(Response::default())
    }
}

impl Client {
    fn new(settings: &Settings) -> Result<Self, String> {
        let config = Agent::config_builder().timeout_global(Some(settings.request_within));
        let config = config.max_redirects(0).http_status_as_error(false).proxy(None).build();
        let agent = if settings.url.scheme_str() == Some("https") {
            let connector = ().chain(TcpConnector::default()).chain(Tls::new(settings)?);
            Agent::with_parts(config, connector, DefaultResolver::default())
        } else {
            Agent::new_with_config(config)
        };
        let headers = settings.headers.iter().cloned().collect();
        Ok(Self { agent, headers, loss: Mutex::default() })
    }

    fn send(&self, mut request: Request<Bytes>) -> Result<(), Loss> {
        // The exporter reads the headers' variables, too, but silently leaves out what it cannot parse.
        request.headers_mut().extend(self.headers.clone());
        let mut response = self.agent.run(request.map(|json| unindented(&json)))?;
        // A connection is used again only if its response was read.
        let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX).read_to_vec();
        if !response.status().is_success() {
            return Err(Loss::Status(response.status()));
        }
        rejection(&body?).map_or(Ok(()), Err)
    }
}

/// The exporter indents its JSON, which doubles the size. No string of JSON contains a raw line feed.
fn unindented(json: &[u8]) -> Vec<u8> {
    json.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_start).collect::<Vec<_>>().concat()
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

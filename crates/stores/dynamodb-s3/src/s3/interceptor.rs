//! Checks each HTTP response before the S3 client does, because the client reports many different responses as the
//! same error.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions, Error};
use reqwest::header::HeaderValue;

use super::response::{self, AttemptError, ErrorClass, RawResponse, RequestKind};
use super::upload::{self, LargeBody};
use crate::errors::error_chain;
use crate::renewed::Renewed;
use crate::time_limit;
use aft_storage::clock;
use aft_storage::server_clock::ServerClock;

const CONNECT_MAX: Duration = Duration::from_secs(2);
/// Size of the largest response that is not an object, in bytes. A listing holds a thousand names.
const ANSWER_BYTES_MAX: usize = 16 << 20;
/// Size of the largest object that the store reads, in bytes.
const OBJECT_BYTES_MAX: u64 = (aft_storage::VALUE_BYTES_MAX as u64) + (64 << 20);

tokio::task_local! {
    /// The ETag that an object must have for its deletion. The S3 client has no option for this condition.
    pub(super) static DELETES_ONLY: Option<String>;
}

/// Marks a response about an object that is encrypted with a key of its own. The ETag of such an object is not the
/// MD5 of its bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Encrypted;

/// Belongs to one request, and tells whether any part of the request may have been sent.
#[derive(Debug, Clone, Default)]
pub(super) struct Sending(Arc<AtomicBool>);

impl Sending {
    pub fn has_begun(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Creates HTTP clients that check responses.
#[derive(Debug)]
pub(super) struct Connector {
    pub clock: Arc<ServerClock>,
}

impl Connector {
    /// Creates a client that does not follow redirects. A redirect would turn a write into a read, and the response
    /// to the read would pass for the response to the write.
    pub fn plain(options: &ClientOptions) -> Result<reqwest::Client, reqwest::Error> {
        let option = |key: ClientConfigKey| options.get_config_value(&key);
        let is_set = |key: ClientConfigKey| {
            let value = option(key).unwrap_or_default().to_ascii_lowercase();
            ["1", "true", "on", "yes", "y"].contains(&&value[..])
        };
        // reqwest takes the cryptography of the process. The call fails only if that is chosen already.
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let mut builder = reqwest::Client::builder()
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout(CONNECT_MAX)
            .https_only(!is_set(ClientConfigKey::AllowHttp))
            .tls_danger_accept_invalid_certs(is_set(ClientConfigKey::AllowInvalidCertificates));
        if let Some(url) = option(ClientConfigKey::ProxyUrl) {
            let mut proxy = reqwest::Proxy::all(url)?;
            if let Some(names) = option(ClientConfigKey::ProxyExcludes) {
                proxy = proxy.no_proxy(reqwest::NoProxy::from_string(&names));
            }
            builder = builder.proxy(proxy);
        }
        if let Some(certificate) = option(ClientConfigKey::ProxyCaCertificate) {
            let certificate = reqwest::Certificate::from_pem(certificate.as_bytes())?;
            builder = builder.tls_certs_merge([certificate]);
        }
        if is_set(ClientConfigKey::Http1Only) {
            builder = builder.http1_only();
        }
        builder.build()
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = Self::plain(options)
            .map_err(|error| Error::Generic { store: "S3", source: Box::new(error) })?;
        let options = options.clone();
        let renew = move || Self::plain(&options).map_err(|why| error_chain(&why));
        Ok(HttpClient::new(ResponseInterceptor {
            client: Renewed::new(client, renew),
            clock: self.clock.clone(),
        }))
    }
}

/// Passes on a response if it confirms the request. Turns any other response into an error that holds an
/// [`AttemptError`].
#[derive(Debug)]
struct ResponseInterceptor {
    client: Arc<Renewed<reqwest::Client>>,
    clock: Arc<ServerClock>,
}

impl ResponseInterceptor {
    async fn execute(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let client = self.client.get();
        let response = match request.extensions_mut().remove::<LargeBody>() {
            Some(body) => upload::send(&client, request, body).await,
            None => client.call(request).await,
        };
        response.inspect_err(|error| self.client.note_failure(error))
    }
}

#[async_trait]
impl HttpService for ResponseInterceptor {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // Requests for credentials have no such mark.
        let marked = request.extensions().get::<RequestKind>().cloned();
        let is_delete = request.method().as_str() == "DELETE";
        let Some(asked) = marked.or(is_delete.then_some(RequestKind::Delete)) else {
            return self.execute(request).await;
        };
        if is_delete && let Ok(Some(tag)) = DELETES_ONLY.try_with(Clone::clone) {
            let tag = HeaderValue::from_str(&tag)
                .map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
            request.headers_mut().insert("if-match", tag);
        }
        if let Some(sending) = request.extensions().get::<Sending>() {
            sending.0.store(true, Ordering::Relaxed);
        }
        let sent = clock::since_boot();
        let response = self.execute(request).await.map_err(|error| lost(&error))?;
        let response = look(&asked, response).await;
        let response = response.map_err(|said| HttpError::new(HttpErrorKind::Unknown, said))?;
        if let Some(date) = response.headers().get("date").and_then(|date| date.to_str().ok()) {
            self.clock.note_reply(date, sent);
        }
        Ok(response)
    }
}

/// Error for a request without a response. Only if no connection was made, it is certain that nothing was sent.
fn lost(error: &HttpError) -> HttpError {
    let class = match error.kind() {
        HttpErrorKind::Connect => ErrorClass::Transient,
        _ => ErrorClass::Indeterminate,
    };
    HttpError::new(error.kind(), AttemptError::without_answer(class, error_chain(error)))
}

async fn look(asked: &RequestKind, response: HttpResponse) -> Result<HttpResponse, AttemptError> {
    let (mut parts, body) = response.into_parts();
    let header = |name: &str| parts.headers.get(name).and_then(|value| value.to_str().ok());
    let length = header("content-length").and_then(|length| length.parse().ok());
    let is_object = *asked == RequestKind::Get && parts.status == 200;
    let (bytes, body) = if is_object {
        if length.is_some_and(|length| length > OBJECT_BYTES_MAX) {
            let text = format!("an object of {length:?} bytes is not from this store");
            return Err(AttemptError::without_answer(ErrorClass::Indeterminate, text));
        }
        (Bytes::new(), body)
    } else {
        let bytes = read(body).await?;
        (bytes.clone(), bytes.into())
    };
    let status = parts.status.as_u16();
    response::judge(asked, RawResponse { status, e_tag: header("etag"), length, body: &bytes })?;
    let by_key = header("x-amz-server-side-encryption").is_some_and(|by| by.starts_with("aws:"));
    if by_key || header("x-amz-server-side-encryption-customer-algorithm").is_some() {
        parts.extensions.insert(Encrypted);
    }
    Ok(HttpResponse::from_parts(parts, body))
}

async fn read(body: HttpResponseBody) -> Result<Bytes, AttemptError> {
    let unread = |text: String| AttemptError::without_answer(ErrorClass::Indeterminate, text);
    let mut parts = body.bytes_stream();
    let mut bytes = BytesMut::new();
    while let Some(part) = parts.next().await {
        let part = part.map_err(|error| unread(error_chain(&error)))?;
        time_limit::progress().note_received(part.len());
        if bytes.len() + part.len() > ANSWER_BYTES_MAX {
            return Err(unread(format!("a response of more than {ANSWER_BYTES_MAX} bytes")));
        }
        bytes.extend_from_slice(&part);
    }
    Ok(bytes.freeze())
}

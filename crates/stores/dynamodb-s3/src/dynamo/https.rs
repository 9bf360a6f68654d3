//! The HTTPS client below the AWS libraries.

use std::sync::Arc;

use aws_smithy_http_client::proxy::ProxyConfig;
use aws_smithy_http_client::tls::rustls_provider::CryptoMode;
use aws_smithy_http_client::tls::{Provider, TlsContext, TrustStore};
use aws_smithy_http_client::{Builder, Connector};
use aws_smithy_runtime_api::client::http::{
    HttpClient, HttpConnector, HttpConnectorFuture, SharedHttpClient, SharedHttpConnector,
    http_client_fn,
};
use aws_smithy_runtime_api::client::orchestrator::HttpRequest;
use aws_smithy_types::body::SdkBody;
use base64::prelude::{BASE64_STANDARD, Engine};
use http_body_util::BodyExt;
use rustls::RootCertStore;

use crate::renewed::Renewed;
use crate::time_limit;

/// A client that obeys `HTTPS_PROXY` and its like, and follows a change of the trusted authorities.
pub fn https_client() -> SharedHttpClient {
    let renew = || present_authorities().map(client_with);
    let client = Renewed::new(client_with(TlsContext::default()), renew);
    http_client_fn(move |settings, components| {
        let connector = client.get().http_connector(settings, components);
        SharedHttpConnector::new(Watched { connector, client: client.clone() })
    })
}

fn client_with(authorities: TlsContext) -> SharedHttpClient {
    // `Builder::build_https` has no way to set a proxy.
    Builder::new().build_with_connector_fn(move |settings, components| {
        let mut connector = Connector::builder().proxy_config(ProxyConfig::from_env());
        connector.set_connector_settings(settings.cloned());
        connector.set_sleep_impl(components.and_then(|components| components.sleep_impl()));
        let connector = connector.tls_provider(Provider::Rustls(CryptoMode::AwsLc));
        connector.tls_context(authorities.clone()).build()
    })
}

/// Reads the authorities that this machine trusts now. The library's default has those of its first use.
fn present_authorities() -> Result<TlsContext, String> {
    let found = rustls_native_certs::load_native_certs();
    if let (Some(error), []) = (found.errors.first(), &found.certs[..]) {
        return Err(error.to_string());
    }
    let mut store = TrustStore::empty();
    for authority in found.certs {
        let text = BASE64_STANDARD.encode(&authority);
        // The library takes only PEM, and panics if rustls refuses an authority.
        if RootCertStore::empty().add(authority).is_ok() {
            store.add_pem_certificate(format!(
                "-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n"
            ));
        }
    }
    TlsContext::builder().with_trust_store(store).build().map_err(|error| error.to_string())
}

/// A connector that tells its client of failures, and notes the progress of responses.
#[derive(Debug)]
struct Watched {
    connector: SharedHttpConnector,
    client: Arc<Renewed<SharedHttpClient>>,
}

impl HttpConnector for Watched {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let (response, client) = (self.connector.call(request), self.client.clone());
        let progress = time_limit::progress();
        HttpConnectorFuture::new(async move {
            let mut response = response.await.inspect_err(|error| client.note_failure(error))?;
            let body = response.take_body().map_frame(move |frame| {
                progress.note_received(frame.data_ref().map_or(0, |bytes| bytes.len()));
                frame
            });
            *response.body_mut() = SdkBody::from_body_1_x(body);
            Ok(response)
        })
    }
}

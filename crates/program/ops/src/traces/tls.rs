//! TLS to the collector, with the same rustls and the same authorities as all other connections of the program.

use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aft_grpc_http::text_file;
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport, TransportAdapter,
};

use super::settings::Settings;

/// Puts TLS on the connections of an agent. Each connection reads the files again, because certificates get renewed.
#[derive(Debug)]
pub(super) struct Tls {
    files: TlsFiles,
    /// The configuration from the newest valid files.
    config: Mutex<Arc<ClientConfig>>,
}

#[derive(Debug)]
struct TlsFiles {
    authorities: Option<PathBuf>,
    identity: Option<(PathBuf, PathBuf)>,
}

impl Tls {
    /// Reads the certificates.
    pub(super) fn new(settings: &Settings) -> Result<Self, String> {
        let files = TlsFiles {
            authorities: settings.authorities.clone(),
            identity: settings.identity.clone(),
        };
        Ok(Self { config: Mutex::new(files.read()?), files })
    }

    fn current(&self) -> Arc<ClientConfig> {
        match self.files.read() {
            Ok(config) => *self.config.lock() = config,
            Err(why) => tracing::warn!(
                event = "tls.files_invalid",
                "the old certificates for the collector stay in use: {why}"
            ),
        }
        self.config.lock().clone()
    }
}

impl TlsFiles {
    fn read(&self) -> Result<Arc<ClientConfig>, String> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(match &self.authorities {
            Some(path) => certificates(path)?,
            None => rustls_native_certs::load_native_certs().certs,
        });
        if roots.is_empty() {
            return Err(
                "no authority is trusted; name one in OTEL_EXPORTER_OTLP_CERTIFICATE".into()
            );
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.map_err(|why| why.to_string())?.with_root_certificates(roots);
        let Some((certificate, path)) = &self.identity else {
            return Ok(Arc::new(builder.with_no_client_auth()));
        };
        let key = PrivateKeyDer::from_pem_slice(&read_text(path)?).map_err(about(path))?;
        let config = builder.with_client_auth_cert(certificates(certificate)?, key);
        Ok(Arc::new(config.map_err(about(path))?))
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    CertificateDer::pem_slice_iter(&read_text(path)?).collect::<Result<_, _>>().map_err(about(path))
}

fn read_text(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map(|content| text_file::normalized(&content)).map_err(about(path))
}

fn about<E: std::fmt::Display>(path: &Path) -> impl FnOnce(E) -> String {
    move |why| format!("{}: {why}", path.display())
}

impl<Plain: Transport> Connector<Plain> for Tls {
    type Out = Connection;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        plain: Option<Plain>,
    ) -> Result<Option<Connection>, ureq::Error> {
        let Some(plain) = plain else { return Ok(None) };
        let host = details.uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let tls = ClientConnection::new(self.current(), name).map_err(io::Error::other)?;
        let socket = TransportAdapter::new(plain.boxed(), details.current_time.clone());
        let config = details.config;
        let buffers = LazyBuffers::new(config.input_buffer_size(), config.output_buffer_size());
        Ok(Some(Connection { buffers, stream: StreamOwned::new(tls, socket) }))
    }
}

/// A connection with TLS. The handshake is a part of the first request.
pub(super) struct Connection {
    buffers: LazyBuffers,
    stream: StreamOwned<ClientConnection, TransportAdapter>,
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a connection with TLS")
    }
}

impl Transport for Connection {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        self.stream.write_all(&self.buffers.output()[..amount])?;
        Ok(self.stream.flush()?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        let amount = self.stream.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(amount);
        Ok(amount > 0)
    }

    fn is_open(&mut self) -> bool {
        self.stream.sock.get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}

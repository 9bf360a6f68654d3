//! TLS for connections to PostgreSQL. The parameters mean the same as for PostgreSQL's own programs.

use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, SupportedProtocolVersion};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::Socket;
use tokio_postgres::config::SslMode;
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client;

use super::address::UrlError;
use super::certificates::{self, Trust, Verifier};
use super::parameters::{Parameters, invalid};

/// The values of `sslmode`, from the weakest one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Mode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

const MODES: [(&str, Mode); 7] = [
    ("disable", Mode::Disable),
    ("allow", Mode::Allow),
    ("prefer", Mode::Prefer),
    ("require", Mode::Require),
    // The word of node-postgres.
    ("no-verify", Mode::Require),
    ("verify-ca", Mode::VerifyCa),
    ("verify-full", Mode::VerifyFull),
];
/// The versions of TLS, with their minor numbers.
const VERSIONS: [(&str, u8); 4] = [("TLSv1", 0), ("TLSv1.1", 1), ("TLSv1.2", 2), ("TLSv1.3", 3)];

/// Where the trusted certificates are.
#[derive(Debug, Clone)]
enum Roots {
    /// `sslrootcert=system`.
    System,
    /// The file that `sslrootcert` names.
    Named(PathBuf),
    /// The file in the home directory, if there is a home directory.
    Default(Option<PathBuf>),
}

/// What an address says about TLS. A file that does not exist counts as not given, unless the mode needs the file.
#[derive(Debug, Clone)]
pub(super) struct TlsOptions {
    mode: Mode,
    roots: Roots,
    /// The list of revoked certificates in the home directory.
    revoked: Option<PathBuf>,
    /// The certificate with which the sidecar logs in.
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
    versions: Vec<&'static SupportedProtocolVersion>,
    sends_name: bool,
}

impl TlsOptions {
    pub fn of(given: &Parameters, home: Option<&Path>) -> Result<Self, UrlError> {
        let at_home = |name: &str| home.map(|home| home.join(".postgresql").join(name));
        let named = |name| given.path(name, home);
        let is_on = |name| given.choice(name, &[("0", false), ("1", true)]);
        let (roots, default) = match named("sslrootcert") {
            Some(path) if path == Path::new("system") => (Roots::System, Mode::VerifyFull),
            path => (
                path.map_or_else(|| Roots::Default(at_home("root.crt")), Roots::Named),
                if is_on("requiressl")? == Some(true) { Mode::Require } else { Mode::Prefer },
            ),
        };
        let mode = given.choice("sslmode", &MODES)?.unwrap_or(default);
        if matches!(roots, Roots::System) && mode != Mode::VerifyFull {
            return Err(invalid("sslmode", "verify-full with sslrootcert=system"));
        }
        let logs_in = given.choice("sslcertmode", &[("disable", false), ("allow", true)])?;
        let certificate = named("sslcert").or_else(|| at_home("postgresql.crt"));
        Ok(Self {
            mode,
            roots,
            revoked: at_home("root.crl"),
            certificate: certificate.filter(|_| logs_in != Some(false)),
            key: named("sslkey").or_else(|| at_home("postgresql.key")),
            versions: versions(given)?,
            sends_name: is_on("sslsni")?.unwrap_or(true),
        })
    }

    /// Whether connections over TCP are always encrypted.
    pub fn is_required(&self) -> bool {
        self.mode >= Mode::Require
    }

    /// How to connect over TCP, and how to try again if the server or the sidecar rejects that.
    pub fn attempts(&self) -> (SslMode, Option<SslMode>) {
        match self.mode {
            Mode::Disable => (SslMode::Disable, None),
            Mode::Allow => (SslMode::Disable, Some(SslMode::Require)),
            Mode::Prefer => (SslMode::Prefer, Some(SslMode::Disable)),
            Mode::Require | Mode::VerifyCa | Mode::VerifyFull => (SslMode::Require, None),
        }
    }

    pub fn trusts_the_system(&self) -> bool {
        match &self.roots {
            Roots::System => true,
            Roots::Named(_) => false,
            Roots::Default(path) => self.mode == Mode::VerifyFull && existing(path).is_none(),
        }
    }

    fn trust(&self) -> Result<Trust, UrlError> {
        if self.trusts_the_system() {
            return Ok(Trust::system());
        }
        let is_needed = self.mode >= Mode::VerifyCa;
        let path = match &self.roots {
            Roots::Named(path) => Some(path.as_path()).filter(|path| is_needed || path.exists()),
            Roots::Default(path) => existing(path),
            Roots::System => None,
        };
        match (path, existing(&self.revoked)) {
            (None, _) if is_needed => Err(invalid("sslrootcert", "set for sslmode=verify-ca")),
            (None, _) => Ok(Trust::Any),
            (Some(_), Some(_)) => {
                Err(UrlError::Parameter("sslcrl (~/.postgresql/root.crl)".into()))
            }
            (Some(path), None) => {
                Ok(Trust::own(read("sslrootcert", path)?, self.mode == Mode::VerifyFull))
            }
        }
    }

    /// The certificate with which the sidecar logs in, with its key.
    fn identity(&self, provider: &CryptoProvider) -> Result<Option<CertifiedKey>, UrlError> {
        let Some(certificate) = existing(&self.certificate) else { return Ok(None) };
        let bad = |why: String| invalid("sslkey", format!("an unencrypted key in PEM: {why}"));
        let path = self.key.as_ref().ok_or_else(|| bad("it is not set".to_owned()))?;
        let key = PrivateKeyDer::from_pem_slice(&read_pem(path).map_err(bad)?);
        let key = key.map_err(|error| bad(error.to_string()))?;
        let key = provider.key_provider.load_private_key(key);
        let key = key.map_err(|error| bad(error.to_string()))?;
        // `CertifiedKey::from_der` would refuse a certificate of version 1, which the server accepts.
        Ok(Some(CertifiedKey::new(read("sslcert", certificate)?, key)))
    }
}

fn versions(given: &Parameters) -> Result<Vec<&'static SupportedProtocolVersion>, UrlError> {
    let oldest = given.choice("ssl_min_protocol_version", &VERSIONS)?.unwrap_or(2);
    let newest =
        given.choice("ssl_max_protocol_version", &VERSIONS[usize::from(oldest.max(2))..])?;
    let allowed = oldest..=newest.unwrap_or(3);
    let known = [(3, &TLS13), (2, &TLS12)].into_iter();
    Ok(known.filter(|(minor, _)| allowed.contains(minor)).map(|(_, version)| version).collect())
}

fn existing(path: &Option<PathBuf>) -> Option<&Path> {
    path.as_deref().filter(|path| path.exists())
}

/// Reads the certificates in the file that the parameter `name` names.
fn read(name: &'static str, path: &Path) -> Result<Vec<CertificateDer<'static>>, UrlError> {
    let bad = |why: String| invalid(name, format!("a file with certificates in PEM: {why}"));
    let pem = read_pem(path).map_err(bad)?;
    match CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>() {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(bad("it has none".to_owned())),
        Err(error) => Err(bad(error.to_string())),
    }
}

/// Reads a file without the byte order mark that some editors put first.
fn read_pem(path: &Path) -> Result<Vec<u8>, String> {
    let bytes = std::fs::read(path).map_err(|error| error.to_string())?;
    Ok(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes).to_vec())
}

/// Whose certificates are accepted, from the least useful choice.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Authorities {
    /// No authority is known, so all certificates pass or none does.
    Missing,
    System,
    Own,
}

impl Authorities {
    fn of(trust: &Trust) -> Self {
        match trust {
            Trust::System(store) if !store.is_empty() => Self::System,
            Trust::Own { .. } => Self::Own,
            Trust::System(_) | Trust::Any => Self::Missing,
        }
    }
}

/// Makes encrypted connections.
#[derive(Clone)]
pub(super) struct MakeTls {
    config: Arc<ClientConfig>,
    authorities: Authorities,
    has_identity: bool,
    /// Whether the private key is that of the identity's certificate.
    has_its_key: bool,
}

impl MakeTls {
    /// Loads the certificates and the key.
    pub fn new(options: &TlsOptions) -> Result<Self, UrlError> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let (trust, identity) = match options.mode {
            Mode::Disable => (Trust::Any, None),
            _ => (options.trust()?, options.identity(&provider)?),
        };
        let (authorities, has_identity) = (Authorities::of(&trust), identity.is_some());
        let has_its_key = identity.as_ref().is_some_and(certificates::has_its_key);
        let verifier = Verifier { trust, algorithms: provider.signature_verification_algorithms };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&options.versions)
            .map_err(|why| invalid("ssl_max_protocol_version", format!("supported: {why}")))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match identity {
            Some(key) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
            None => builder.with_no_client_auth(),
        };
        config.enable_sni = options.sends_name;
        // A server needs this name for `sslnegotiation=direct`.
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        Ok(Self { config: Arc::new(config), authorities, has_identity, has_its_key })
    }

    /// Loads the files again. Files that are missing or half replaced for a moment neither weaken a check nor stop the login.
    pub fn renewed(&self, options: &TlsOptions) -> Result<Self, UrlError> {
        let new = Self::new(options)?;
        if new.authorities < self.authorities {
            return Err(match self.authorities {
                Authorities::Own => invalid("sslrootcert", "a file that exists"),
                _ => invalid("sslrootcert", "set, or SSL_CERT_FILE must have certificates in PEM"),
            });
        }
        if self.has_identity && !new.has_identity {
            return Err(invalid("sslcert", "a file that exists"));
        }
        if self.has_its_key && !new.has_its_key {
            return Err(invalid("sslkey", "the key of the certificate in sslcert"));
        }
        Ok(new)
    }
}

impl MakeTlsConnect<Socket> for MakeTls {
    type Stream = Encrypted;
    type TlsConnect = Connect;
    type Error = io::Error;

    fn make_tls_connect(&mut self, host: &str) -> io::Result<Connect> {
        Ok(Connect { config: self.config.clone(), host: host.to_owned() })
    }
}

/// Encrypts one connection.
pub(super) struct Connect {
    config: Arc<ClientConfig>,
    /// Name or IP address of the server. Empty for a Unix socket, which is never encrypted.
    host: String,
}

impl TlsConnect<Socket> for Connect {
    type Stream = Encrypted;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Encrypted>>;

    fn connect(self, socket: Socket) -> Self::Future {
        Box::pin(async move {
            let host = ServerName::try_from(self.host).map_err(io::Error::other)?;
            let stream = TlsConnector::from(self.config).connect(host, socket).await?;
            Ok(Encrypted(Box::new(stream)))
        })
    }
}

/// An encrypted connection.
pub(super) struct Encrypted(Box<client::TlsStream<Socket>>);

impl TlsStream for Encrypted {
    fn channel_binding(&self) -> ChannelBinding {
        let certificate = self.0.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let hash = certificate.and_then(certificates::hash_for_channel_binding);
        hash.map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

impl AsyncRead for Encrypted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for Encrypted {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

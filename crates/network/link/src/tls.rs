//! The configuration of TLS that a key file stands for.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection,
};

use crate::key_file::{Identity, KeyError, KeyFile};
use crate::refusal::Ended;

/// The name in every certificate. Addresses of nodes change, so they are not in it.
pub(crate) const NAME: &str = "aft-cluster";
/// The version of the frames.
const PROTOCOL: &[u8] = b"aft-link/1";
/// A time after the end of every certificate, since the Unix epoch: X.509 ends with the year 9999.
const NEVER: Duration = Duration::from_secs(1 << 38);

/// The cluster key as a daemon uses it. Only the authorities of its file count: those of the system and those for
/// clients do not.
pub struct ClusterKey {
    file: KeyFile,
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

impl ClusterKey {
    /// Prepares both sides of a handshake.
    pub fn new(file: KeyFile) -> Result<Self, KeyError> {
        let (provider, roots) = (provider(), roots(file.authorities())?);
        let Identity { certificate, private_key, .. } = &file.used;
        let mut client = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .with_root_certificates(roots.clone())
            .with_client_auth_cert(vec![certificate.clone()], private_key.clone_key().into())?;
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider.clone());
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier.build().map_err(KeyError::invalid)?)
            .with_single_cert(vec![certificate.clone()], private_key.clone_key().into())?;
        // A resumed session would skip the check of a key that has been retired since.
        client.resumption = Resumption::disabled();
        server.send_tls13_tickets = 0;
        client.alpn_protocols = vec![PROTOCOL.to_vec()];
        server.alpn_protocols = vec![PROTOCOL.to_vec()];
        Ok(Self { file, client: Arc::new(client), server: Arc::new(server) })
    }

    /// The content of the file.
    pub fn file(&self) -> &KeyFile {
        &self.file
    }

    pub(crate) fn connect(&self) -> Result<rustls::Connection, Ended> {
        Ok(ClientConnection::new(self.client.clone(), name()?)?.into())
    }

    pub(crate) fn accept(&self) -> Result<rustls::Connection, Ended> {
        Ok(ServerConnection::new(self.server.clone())?.into())
    }
}

fn name() -> Result<ServerName<'static>, rustls::Error> {
    ServerName::try_from(NAME).map_err(|why| rustls::Error::General(why.to_string()))
}

fn roots<'a>(
    authorities: impl Iterator<Item = &'a CertificateDer<'static>>,
) -> Result<Arc<RootCertStore>, KeyError> {
    let mut roots = RootCertStore::empty();
    authorities.cloned().try_for_each(|authority| roots.add(authority))?;
    Ok(Arc::new(roots))
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

/// Checks that the authority has signed the certificate. Returns the end of its validity, since the Unix epoch.
pub(crate) fn verify(
    authority: &CertificateDer<'static>,
    certificate: &CertificateDer<'static>,
) -> Result<Duration, KeyError> {
    let roots = roots(std::iter::once(authority))?;
    let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider());
    let (verifier, name) = (verifier.build().map_err(KeyError::invalid)?, name()?);
    let verify_at = |time| verifier.verify_server_cert(certificate, &[], &name, &[], time);
    // rustls shows the dates of a certificate only in its errors.
    match verify_at(UnixTime::since_unix_epoch(NEVER)) {
        Err(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext {
            not_after,
            ..
        })) => Ok(verify_at(not_after).map(|_| Duration::from_secs(not_after.as_secs()))?),
        Err(error) => Err(error.into()),
        Ok(_) => Err(KeyError::invalid("the certificate has no end")),
    }
}

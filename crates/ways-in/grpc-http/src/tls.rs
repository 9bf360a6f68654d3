//! TLS for the gateway's ports.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::{CertificateError, RootCertStore, ServerConfig};

use crate::files::FromFiles;

/// The files of a TLS server, in PEM format.
#[derive(Debug, Clone)]
pub struct TlsFiles {
    /// The server's certificate, and the certificates that lead to its authority.
    pub certificate: PathBuf,
    /// The private key of the certificate.
    pub key: PathBuf,
    /// Certificates of authorities. If set, each client must have a certificate of one of them.
    pub client_ca: Option<PathBuf>,
}

impl TlsFiles {
    pub(crate) fn open(&self) -> Result<FromFiles<Arc<ServerConfig>>, String> {
        let paths = [Some(&self.certificate), Some(&self.key), self.client_ca.as_ref()];
        FromFiles::open(paths.into_iter().flatten().cloned().collect(), parse)
    }

    /// Says why clients refuse the certificate today, if the reason is its period of validity.
    pub fn date_fault(&self) -> Option<String> {
        let parse = |files: &[Vec<u8>]| certificates(&files.concat(), "the certificate");
        date_fault(FromFiles::open(vec![self.certificate.clone()], parse).ok()?.get().first()?)
    }
}

/// Makes the configuration from the certificate, the key and the authorities of clients.
fn parse(files: &[Vec<u8>]) -> Result<Arc<ServerConfig>, String> {
    let [certificate, key, client_ca @ ..] = files else { return Err("files are missing".into()) };
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|why| why.to_string())?;
    let builder = match client_ca.first() {
        None => builder.with_no_client_auth(),
        Some(authorities) => {
            let mut roots = RootCertStore::empty();
            for authority in certificates(authorities, "the authorities of clients")? {
                roots.add(authority).map_err(|why| format!("an authority of clients: {why}"))?;
            }
            let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider);
            builder.with_client_cert_verifier(verifier.build().map_err(|why| why.to_string())?)
        }
    };
    let chain = certificates(certificate, "the certificate")?;
    // The sidecar still starts: it serves its local clients, and reads a renewed certificate by itself.
    if let Some(why) = chain.first().and_then(date_fault) {
        tracing::warn!(event = "tls.certificate_not_current", "clients refuse --tls-cert: {why}");
    }
    let mut config =
        builder.with_single_cert(chain, private_key(key)?).map_err(|why| match why {
            rustls::Error::InconsistentKeys(_) => {
                "the private key is not that of the first certificate".to_owned()
            }
            why => why.to_string(),
        })?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

fn certificates(pem: &[u8], what: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(tidy(pem).as_bytes()).collect();
    let found = found.map_err(|why| format!("{what}: {why}"))?;
    if found.is_empty() {
        Err(format!("{what}: the file has no certificate in PEM format"))
    } else {
        Ok(found)
    }
}

fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    let text = tidy(pem);
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|why| {
        if text.contains("BEGIN ENCRYPTED") || text.contains("Proc-Type: 4,ENCRYPTED") {
            return "the private key is encrypted; remove its password with: openssl pkey -in KEY -out PLAIN".to_owned();
        }
        format!("the private key: the file has no private key in PEM format: {why}")
    })
}

/// Removes what copying leaves in a PEM file: indentation, empty lines, and the byte order marks of joined files.
fn tidy(pem: &[u8]) -> String {
    let text = String::from_utf8_lossy(pem)
        .replace('\u{feff}', "\n")
        .replace("----------", "-----\n-----");
    text.lines()
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .flat_map(|line| [line, "\n"])
        .collect()
}

/// rustls shows the dates of a certificate only in the errors of a verifier, which checks them before the issuer.
fn date_fault(certificate: &CertificateDer<'_>) -> Option<String> {
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone()).ok()?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier =
        WebPkiClientVerifier::builder_with_provider(roots.into(), provider).build().ok()?;
    let verdict = verifier.verify_client_cert(certificate, &[], UnixTime::now());
    let Err(rustls::Error::InvalidCertificate(fault)) = verdict else { return None };
    let shown = |time: UnixTime| {
        humantime::format_rfc3339(UNIX_EPOCH + Duration::from_secs(time.as_secs()))
    };
    match fault {
        CertificateError::ExpiredContext { not_after, .. } => {
            Some(format!("the certificate has expired at {}; renew it", shown(not_after)))
        }
        CertificateError::Expired => Some("the certificate has expired; renew it".to_owned()),
        CertificateError::NotValidYetContext { not_before, .. } => Some(format!(
            "the certificate is not valid before {}; check the clock",
            shown(not_before)
        )),
        _ => None,
    }
}

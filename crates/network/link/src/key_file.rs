//! The file with a cluster's secret, and the three steps that replace the secret in a running cluster.
//!
//! The file is in PEM format. A key has three blocks: its authority, its certificate, and the certificate's private
//! key. The authority's own private key is never stored, so the authority signs nothing else. The first key is in use.
//! During a rotation, the next key or the previous authority follows.

use std::fmt::{Display, Write};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rcgen::{ExtendedKeyUsagePurpose, KeyUsagePurpose};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use sha2::{Digest, Sha256};

use crate::tls;

/// A new key is valid since this time ago, because clocks differ.
const BACKDATED: Duration = Duration::from_secs(86_400);
/// Bytes in one line of PEM.
const LINE_BYTES: usize = 48;

/// Why a key file cannot be read or changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The content is not that of a key file. Holds the reason.
    #[error("this is no cluster key: {0}. aft keys new makes one")]
    Invalid(String),
    /// A step of a rotation is not the next one. Holds the state of the file.
    #[error("this step is not the next one; the next step of a rotation is aft keys {}", .0.next_step())]
    OutOfTurn(Rotation),
    /// No key can be generated. Holds the reason.
    #[error("cannot make a key: {0}")]
    Generation(String),
}

impl KeyError {
    pub(crate) fn invalid(why: impl Display) -> Self {
        Self::Invalid(why.to_string())
    }
}

impl From<rustls::Error> for KeyError {
    fn from(why: rustls::Error) -> Self {
        Self::invalid(why)
    }
}

impl From<rcgen::Error> for KeyError {
    fn from(why: rcgen::Error) -> Self {
        Self::Generation(why.to_string())
    }
}

/// How far a rotation has come. Daemons whose files are one step apart accept each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rotation {
    /// The file has one key.
    None,
    /// The next key is accepted, and not in use yet.
    Added,
    /// The previous key is accepted, and no longer in use.
    Used,
}

impl Rotation {
    /// The subcommand of `aft keys` that comes next.
    pub fn next_step(self) -> &'static str {
        match self {
            Self::None => "add",
            Self::Added => "use",
            Self::Used => "retire",
        }
    }
}

/// One key.
pub(crate) struct Identity {
    authority: CertificateDer<'static>,
    pub(crate) certificate: CertificateDer<'static>,
    pub(crate) private_key: PrivatePkcs8KeyDer<'static>,
    expires: Duration,
}

impl Identity {
    fn new(
        authority: &CertificateDer<'static>,
        certificate: &CertificateDer<'static>,
        private_key: &PrivatePkcs8KeyDer<'static>,
    ) -> Result<Self, KeyError> {
        Ok(Self {
            expires: tls::verify(authority, certificate)?,
            authority: authority.clone(),
            certificate: certificate.clone(),
            private_key: private_key.clone_key(),
        })
    }

    fn generate(now: Duration, valid_for: Duration) -> Result<Self, KeyError> {
        let epoch = rcgen::date_time_ymd(1970, 1, 1);
        let named = |name: String| {
            let mut params = CertificateParams::new([tls::NAME.to_owned()])?;
            params.distinguished_name.push(DnType::CommonName, name);
            params.not_before = epoch + now.saturating_sub(BACKDATED);
            params.not_after = epoch + now + valid_for;
            Ok::<_, KeyError>(params)
        };
        let (signer, key) = (KeyPair::generate()?, KeyPair::generate()?);
        // A verifier finds an authority by its name, so two authorities need two names.
        let mut authority = named(format!("aft authority {}", digest(signer.public_key_raw())))?;
        authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let authority = CertifiedIssuer::self_signed(authority, signer)?;
        let mut certificate = named(tls::NAME.to_owned())?;
        certificate.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let certificate = certificate.signed_by(&key, &authority)?;
        Self::new(authority.der(), certificate.der(), &key.serialize_der().into())
    }

    fn pem(&self) -> String {
        pem("CERTIFICATE", &self.authority)
            + &pem("CERTIFICATE", &self.certificate)
            + &pem("PRIVATE KEY", self.private_key.secret_pkcs8_der())
    }
}

/// What a file has besides the key in use.
enum Second {
    None,
    Next(Identity),
    Previous(CertificateDer<'static>),
}

/// The content of a key file. Times are since the Unix epoch.
pub struct KeyFile {
    pub(crate) used: Identity,
    second: Second,
}

impl KeyFile {
    /// Makes the secret of a new cluster.
    pub fn generate(now: Duration, valid_for: Duration) -> Result<Self, KeyError> {
        Ok(Self { used: Identity::generate(now, valid_for)?, second: Second::None })
    }

    /// Reads the content of a file. An expired key is no error.
    pub fn parse(text: &[u8]) -> Result<Self, KeyError> {
        // The errors of the parser may quote a line of the secret.
        let damaged = |_| KeyError::invalid("a block of PEM is damaged");
        let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text).collect();
        let keys: Result<Vec<_>, _> = PrivatePkcs8KeyDer::pem_slice_iter(text).collect();
        let (certificates, keys) = (certificates.map_err(damaged)?, keys.map_err(damaged)?);
        let unfit = || {
            let found = (certificates.len(), keys.len());
            let why = format!("it has {} certificates and {} private keys", found.0, found.1);
            Err(KeyError::Invalid(why))
        };
        let ([authority, certificate, more @ ..], [key, more_keys @ ..]) =
            (&certificates[..], &keys[..])
        else {
            return unfit();
        };
        let second = match (more, more_keys) {
            ([], []) => Second::None,
            ([previous], []) => Second::Previous(previous.clone()),
            ([authority, certificate], [key]) => {
                Second::Next(Identity::new(authority, certificate, key)?)
            }
            _ => return unfit(),
        };
        Ok(Self { used: Identity::new(authority, certificate, key)?, second })
    }

    /// The content of the file.
    pub fn to_pem(&self) -> String {
        let second = match &self.second {
            Second::None => String::new(),
            Second::Next(next) => format!("# The next key\n{}", next.pem()),
            Second::Previous(previous) => {
                format!("# The previous authority\n{}", pem("CERTIFICATE", previous))
            }
        };
        format!("# The secret of a cluster of aft: see aft keys\n{}{second}", self.used.pem())
    }

    /// The first step of a rotation: accepts a new key as well.
    pub fn add(self, now: Duration, valid_for: Duration) -> Result<Self, KeyError> {
        let Second::None = self.second else { return Err(KeyError::OutOfTurn(self.rotation())) };
        Ok(Self { second: Second::Next(Identity::generate(now, valid_for)?), ..self })
    }

    /// The second step: uses the new key, and still accepts the previous one.
    pub fn use_next(self) -> Result<Self, KeyError> {
        let rotation = self.rotation();
        let Second::Next(used) = self.second else { return Err(KeyError::OutOfTurn(rotation)) };
        Ok(Self { used, second: Second::Previous(self.used.authority) })
    }

    /// The last step: no longer accepts the previous key.
    pub fn retire(self) -> Result<Self, KeyError> {
        match self.rotation() {
            Rotation::Used => Ok(Self { second: Second::None, ..self }),
            other => Err(KeyError::OutOfTurn(other)),
        }
    }

    /// How far a rotation has come.
    pub fn rotation(&self) -> Rotation {
        match self.second {
            Second::None => Rotation::None,
            Second::Next(_) => Rotation::Added,
            Second::Previous(_) => Rotation::Used,
        }
    }

    /// When the key in use expires.
    pub fn expires(&self) -> Duration {
        self.used.expires
    }

    /// Short public names of the accepted keys, separated by commas. The key in use comes first.
    pub fn fingerprints(&self) -> String {
        self.authorities().map(|authority| digest(authority)).collect::<Vec<_>>().join(",")
    }

    pub(crate) fn authorities(&self) -> impl Iterator<Item = &CertificateDer<'static>> {
        let second = match &self.second {
            Second::None => None,
            Second::Next(next) => Some(&next.authority),
            Second::Previous(previous) => Some(previous),
        };
        std::iter::once(&self.used.authority).chain(second)
    }
}

fn digest(bytes: &[u8]) -> String {
    hex::encode(&Sha256::digest(bytes)[..6])
}

fn pem(label: &str, bytes: &[u8]) -> String {
    let mut text = format!("-----BEGIN {label}-----\n");
    for line in bytes.chunks(LINE_BYTES) {
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, "{}", BASE64_STANDARD.encode(line));
    }
    text + &format!("-----END {label}-----\n")
}

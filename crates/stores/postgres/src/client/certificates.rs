//! Checks the certificate of a server.
//!
//! rustls checks certificates by the rules of the web. The recipes in PostgreSQL's manual make certificates that these rules
//! refuse: of version 1, with the host in the common name only, or self-signed authorities. PostgreSQL's programs accept
//! them. So does this module, but only from an authority that the address names.

use std::net::IpAddr;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use sha2::{Digest, Sha224, Sha256, Sha384, Sha512};
use webpki::RawPublicKeyEntity;
use x509_cert::Version;
use x509_cert::certificate::{CertificateInner, Raw, TbsCertificateInner};
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::oid::db::{rfc4519, rfc5912};
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, KeyUsage, NameConstraints, SubjectAltName};

use super::name_constraints;

/// The library's default profile rewrites some dates when it encodes a certificate, whose signature would then not fit.
pub(super) type Certificate = CertificateInner<Raw>;
type TbsCertificate = TbsCertificateInner<Raw>;

/// Largest number of authorities between a server's certificate of version 1 and a trusted one.
const INTERMEDIATES_MAX: u8 = 4;

/// Which certificates are accepted.
#[derive(Debug)]
pub(super) enum Trust {
    /// All. The connection is encrypted, but another server could pose as this one.
    Any,
    /// Those for the host's name from an authority that this machine trusts.
    System(RootCertStore),
    /// Those from the authorities that the address names.
    Own { store: RootCertStore, roots: Vec<Certificate>, checks_name: bool },
}

impl Trust {
    pub fn system() -> Self {
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        Self::System(store)
    }

    pub fn own(trusted: Vec<CertificateDer<'static>>, checks_name: bool) -> Self {
        let roots = trusted.iter().filter_map(|root| parse(root).ok()).collect();
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(trusted);
        Self::Own { store, roots, checks_name }
    }
}

/// Checks certificates, and that the server has the key of its certificate.
#[derive(Debug)]
pub(super) struct Verifier {
    pub trust: Trust,
    pub algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let by_web_rules = |store: &RootCertStore| {
            let (parsed, all) = (ParsedCertificate::try_from(certificate)?, self.algorithms.all);
            verify_server_cert_signed_by_trust_anchor(&parsed, store, intermediates, now, all)
        };
        let web_name = || verify_server_name(&ParsedCertificate::try_from(certificate)?, host);
        match &self.trust {
            Trust::Any => {}
            Trust::System(store) => by_web_rules(store).and_then(|()| web_name())?,
            Trust::Own { store, roots, checks_name } => {
                if let Err(error) = by_web_rules(store) {
                    self.check_origin(&parse(certificate)?, intermediates, roots, now, error)?;
                }
                if *checks_name && web_name().is_err() {
                    let parsed = parse(certificate)?;
                    check_common_name(parsed.tbs_certificate(), host)?;
                    check_readable(intermediates, store, roots)?;
                    check_names(&parsed, intermediates, roots, Some(host))?;
                } else if let Ok(parsed) = parse(certificate) {
                    check_names(&parsed, intermediates, roots, checks_name.then_some(host))?;
                }
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if ParsedCertificate::try_from(certificate).is_ok() {
            return crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms);
        }
        let key = public_key(&parse(certificate)?)?;
        let of_scheme = self.algorithms.mapping.iter().filter(|(of, _)| *of == signed.scheme);
        let mut algorithms = of_scheme.flat_map(|(_, algorithms)| *algorithms);
        match algorithms.any(|algorithm| is_signed(&key, *algorithm, message, signed.signature())) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if ParsedCertificate::try_from(certificate).is_ok() {
            return crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms);
        }
        let key = public_key(&parse(certificate)?)?;
        crypto::verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl Verifier {
    /// Accepts a certificate that is trusted itself, or one of version 1 from a trusted authority. Other certificates keep
    /// the `error` of the web's rules.
    fn check_origin(
        &self,
        certificate: &Certificate,
        intermediates: &[CertificateDer<'_>],
        roots: &[Certificate],
        now: UnixTime,
        error: Error,
    ) -> Result<(), Error> {
        if !is_current(certificate, now) {
            return Err(CertificateError::Expired.into());
        }
        if roots.contains(certificate) {
            return Ok(());
        }
        if certificate.tbs_certificate().version() != Version::V1 {
            return Err(error);
        }
        let others: Vec<_> = intermediates.iter().filter_map(|other| parse(other).ok()).collect();
        let mut last = certificate;
        for below in 0..=INTERMEDIATES_MAX {
            let is_issuer = |issuer: &Certificate, is_root: bool| {
                is_current(issuer, now)
                    && may_issue(issuer.tbs_certificate(), below, is_root)
                    && self.has_issued(issuer, last)
            };
            if roots.iter().any(|root| is_issuer(root, true)) {
                return Ok(());
            }
            let Some(issuer) = others.iter().find(|other| is_issuer(other, false)) else { break };
            last = issuer;
        }
        Err(CertificateError::UnknownIssuer.into())
    }

    fn has_issued(&self, issuer: &Certificate, certificate: &Certificate) -> bool {
        let (Ok(key), Ok(message), Ok(used), Some(signature)) = (
            public_key(issuer),
            certificate.tbs_certificate().to_der(),
            certificate.signature_algorithm().to_der(),
            certificate.signature().as_bytes(),
        ) else {
            return false;
        };
        let Ok(used) = AnyRef::from_der(&used) else { return false };
        issuer.tbs_certificate().subject() == certificate.tbs_certificate().issuer()
            && self.algorithms.all.iter().any(|algorithm| {
                algorithm.signature_alg_id().as_ref() == used.value()
                    && is_signed(&key, *algorithm, &message, signature)
            })
    }
}

/// Whether a certificate may sign others, with `below` authorities between itself and the server. An authority with
/// constraints that this module does not check may sign nothing.
fn may_issue(issuer: &TbsCertificate, below: u8, is_root: bool) -> bool {
    if issuer.version() == Version::V1 {
        return is_root;
    }
    let (Ok(Some((_, basic))), Ok(usage)) =
        (issuer.get_extension::<BasicConstraints>(), issuer.get_extension::<KeyUsage>())
    else {
        return false;
    };
    let known = [BasicConstraints::OID, KeyUsage::OID, NameConstraints::OID];
    let mut critical =
        issuer.extensions().into_iter().flatten().filter(|extension| extension.critical);
    let are_names_understood = issuer
        .get_extension::<NameConstraints>()
        .is_ok_and(|found| found.is_none_or(|(_, names)| name_constraints::are_understood(&names)));
    critical.all(|extension| known.contains(&extension.extn_id))
        && are_names_understood
        && basic.ca
        && basic.path_len_constraint.is_none_or(|most| below <= most)
        && usage.is_none_or(|(_, usage)| usage.key_cert_sign())
}

/// Refuses authorities that may have name constraints which only rustls can read.
fn check_readable(
    intermediates: &[CertificateDer<'_>],
    store: &RootCertStore,
    roots: &[Certificate],
) -> Result<(), Error> {
    intermediates.iter().try_for_each(|other| parse(other).map(drop))?;
    let is_constrained = |root: &&Certificate| {
        !matches!(root.tbs_certificate().get_extension::<NameConstraints>(), Ok(None))
    };
    let constrained = store.roots.iter().filter(|root| root.name_constraints.is_some()).count();
    match constrained <= roots.iter().filter(is_constrained).count() {
        true => Ok(()),
        false => Err(CertificateError::BadEncoding.into()),
    }
}

/// Checks that the authorities may sign the certificate's host names, and the host for which the certificate is accepted.
fn check_names(
    certificate: &Certificate,
    intermediates: &[CertificateDer<'_>],
    roots: &[Certificate],
    host: Option<&ServerName<'_>>,
) -> Result<(), Error> {
    let alternatives =
        certificate.tbs_certificate().get_extension::<SubjectAltName>().ok().flatten();
    let of_dns = |name: &GeneralName| match name {
        GeneralName::DnsName(name) => Some(name.to_string()),
        _ => None,
    };
    let mut names: Vec<_> =
        alternatives.iter().flat_map(|(_, all)| &all.0).filter_map(of_dns).collect();
    if names.is_empty() {
        // As in OpenSSL, a common name counts if it looks like the name of a host.
        let common =
            common_name(certificate.tbs_certificate()).and_then(|name| str::from_utf8(name).ok());
        names.extend(
            common.filter(|name| name.contains('.') && !name.contains(' ')).map(str::to_owned),
        );
    }
    names.extend(host.map(|host| host.to_str().into_owned()));
    let others: Vec<_> = intermediates.iter().filter_map(|other| parse(other).ok()).collect();
    name_constraints::check(certificate, others.iter().chain(roots), &names)
}

fn common_name(certificate: &TbsCertificate) -> Option<&[u8]> {
    certificate.subject().iter().find(|part| part.oid == rfc4519::CN).map(|part| part.value.value())
}

/// Accepts a host in the common name, unless the certificate has alternative names of the host's kind.
fn check_common_name(certificate: &TbsCertificate, host: &ServerName<'_>) -> Result<(), Error> {
    let host = host.to_str();
    let is_ip = host.parse::<IpAddr>().is_ok();
    let names =
        certificate.get_extension::<SubjectAltName>().map_err(|_| CertificateError::BadEncoding)?;
    let has_others = names.iter().flat_map(|(_, names)| &names.0).any(|name| match name {
        GeneralName::DnsName(_) => !is_ip,
        GeneralName::IpAddress(_) => is_ip,
        _ => false,
    });
    let fits = |name: &[u8]| match (name.strip_prefix(b"*."), host.split_once('.')) {
        (Some(domain), Some((_, rest))) if !is_ip => domain.eq_ignore_ascii_case(rest.as_bytes()),
        _ => name.eq_ignore_ascii_case(host.as_bytes()),
    };
    match !has_others && common_name(certificate).is_some_and(fits) {
        true => Ok(()),
        false => Err(CertificateError::NotValidForName.into()),
    }
}

/// The hash that binds a login to the server's certificate (RFC 5929). `None` if the signature has no known hash function.
pub(super) fn hash_for_channel_binding(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    Some(match parse(certificate).ok()?.signature_algorithm().oid {
        rfc5912::MD_5_WITH_RSA_ENCRYPTION
        | rfc5912::SHA_1_WITH_RSA_ENCRYPTION
        | rfc5912::SHA_256_WITH_RSA_ENCRYPTION
        | rfc5912::ECDSA_WITH_SHA_256 => Sha256::digest(certificate).to_vec(),
        rfc5912::SHA_224_WITH_RSA_ENCRYPTION | rfc5912::ECDSA_WITH_SHA_224 => {
            Sha224::digest(certificate).to_vec()
        }
        rfc5912::SHA_384_WITH_RSA_ENCRYPTION | rfc5912::ECDSA_WITH_SHA_384 => {
            Sha384::digest(certificate).to_vec()
        }
        rfc5912::SHA_512_WITH_RSA_ENCRYPTION | rfc5912::ECDSA_WITH_SHA_512 => {
            Sha512::digest(certificate).to_vec()
        }
        _ => return None,
    })
}

/// Whether a private key belongs to its certificate. rustls cannot tell this for a certificate of version 1.
pub(super) fn has_its_key(identity: &CertifiedKey) -> bool {
    let certified = identity.end_entity_cert().and_then(parse).and_then(|it| public_key(&it));
    match (certified, identity.key.public_key()) {
        (Ok(certified), Some(own)) => *certified == *own,
        _ => identity.keys_match().is_ok(),
    }
}

fn parse(certificate: &CertificateDer<'_>) -> Result<Certificate, Error> {
    Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding.into())
}

fn is_current(certificate: &Certificate, now: UnixTime) -> bool {
    let validity = certificate.tbs_certificate().validity();
    let [first, last] = [validity.not_before, validity.not_after].map(|at| at.to_unix_duration());
    (first.as_secs()..=last.as_secs()).contains(&now.as_secs())
}

fn public_key(certificate: &Certificate) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
    let key = certificate.tbs_certificate().subject_public_key_info().to_der();
    Ok(key.map_err(|_| CertificateError::BadEncoding)?.into())
}

fn is_signed(
    key: &SubjectPublicKeyInfoDer<'_>,
    algorithm: &dyn SignatureVerificationAlgorithm,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = RawPublicKeyEntity::try_from(key);
    key.is_ok_and(|key| key.verify_signature(algorithm, message, signature).is_ok())
}

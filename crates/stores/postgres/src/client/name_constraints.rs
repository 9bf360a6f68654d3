//! Checks that the authorities above a server's certificate may sign its names (RFC 5280, section 4.2.1.10).
//!
//! rustls checks only alternative names, and only up to the first trusted authority. PostgreSQL's programs also accept a
//! common name, so they check that name, too. This module adds these checks to those of rustls.

use std::net::IpAddr;

use rustls::{CertificateError, Error, OtherError};
use x509_cert::ext::pkix::NameConstraints;
use x509_cert::ext::pkix::constraints::name::GeneralSubtrees;
use x509_cert::ext::pkix::name::GeneralName;

use super::certificates::Certificate;

#[derive(Debug, thiserror::Error)]
#[error("an authority's name constraints do not allow {0}")]
struct NameConstraintViolation(String);

/// Refuses a certificate if an authority above it may not sign one of these host names or IP addresses.
///
/// Each authority that may have signed counts, so the check holds for whichever path was verified.
pub(super) fn check<'a>(
    certificate: &Certificate,
    known: impl Iterator<Item = &'a Certificate>,
    names: &[String],
) -> Result<(), Error> {
    let mut unvisited: Vec<_> = known.collect();
    let mut issuers = vec![certificate.tbs_certificate().issuer()];
    while let Some(issuer) = issuers.pop() {
        for authority in unvisited.extract_if(.., |one| one.tbs_certificate().subject() == issuer) {
            issuers.push(authority.tbs_certificate().issuer());
            let constraints = authority.tbs_certificate().get_extension::<NameConstraints>();
            let Some((_, constraints)) = constraints.map_err(|_| CertificateError::BadEncoding)?
            else {
                continue;
            };
            if let Some(name) = names.iter().find(|name| !allows(&constraints, name)) {
                let why = OtherError(std::sync::Arc::new(NameConstraintViolation(name.clone())));
                return Err(CertificateError::Other(why).into());
            }
        }
    }
    Ok(())
}

/// Whether [`check`] knows all kinds of names that these constraints have.
pub(super) fn are_understood(constraints: &NameConstraints) -> bool {
    let lists = [&constraints.permitted_subtrees, &constraints.excluded_subtrees];
    let mut bases = lists.into_iter().flatten().flatten().map(|subtree| &subtree.base);
    bases.all(|base| matches!(base, GeneralName::DnsName(_) | GeneralName::IpAddress(_)))
}

fn allows(constraints: &NameConstraints, name: &str) -> bool {
    // Only subtrees of the name's own kind say something about the name.
    let matches = |subtrees: &Option<GeneralSubtrees>| -> Vec<bool> {
        subtrees.iter().flatten().filter_map(|subtree| contains(&subtree.base, name)).collect()
    };
    let permitted = matches(&constraints.permitted_subtrees);
    let is_permitted = permitted.is_empty() || permitted.contains(&true);
    is_permitted && !matches(&constraints.excluded_subtrees).contains(&true)
}

/// Whether a subtree has a name. `None` if the subtree is for another kind of name.
fn contains(base: &GeneralName, name: &str) -> Option<bool> {
    match (base, name.parse::<IpAddr>()) {
        (GeneralName::DnsName(domain), Err(_)) => Some(is_in_domain(name, domain.as_str())),
        (GeneralName::IpAddress(network), Ok(ip)) => Some(is_in_network(ip, network.as_bytes())),
        _ => None,
    }
}

/// A domain that begins with a dot has only the names below it.
fn is_in_domain(name: &str, domain: &str) -> bool {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    name.strip_suffix(&domain.to_ascii_lowercase()).is_some_and(|front| {
        domain.is_empty() || domain.starts_with('.') || front.is_empty() || front.ends_with('.')
    })
}

/// `network` has the bytes of an address, and then those of a mask.
fn is_in_network(ip: IpAddr, network: &[u8]) -> bool {
    let ip = match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let (address, mask) = network.split_at(network.len() / 2);
    let mut bytes = ip.iter().zip(address).zip(mask);
    address.len() == ip.len() && bytes.all(|((ip, address), mask)| ip & mask == address & mask)
}

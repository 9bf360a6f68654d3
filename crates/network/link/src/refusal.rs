//! Why two daemons do not get a connection, and the one line of the log that says so.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};

use parking_lot::Mutex;
use rustls::{AlertDescription as Alert, CertificateError, Error as TlsError};

use crate::frame::BadFrame;

/// What a daemon that demands the key answers to bytes that are not TLS.
pub const KEY_DEMANDED: &[u8] = b"aft: this port demands the cluster key\n";

/// The most lines that are remembered. Strangers choose their addresses.
const LINES_MAX: usize = 4_096;
const UNREACHABLE: &str = "unreachable";

/// Why a connection has ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Ended {
    /// The connection broke, was closed, or took too long. This is no refusal.
    #[error(transparent)]
    Broken(#[from] io::Error),
    #[error("one side has no cluster key; give all daemons the same --cluster-key")]
    MissingKey,
    #[error("the two sides have different cluster keys; give all daemons the same --cluster-key")]
    WrongKey,
    #[error(
        "the cluster key of {0} has expired or is not valid yet; check the clocks, or rotate the key"
    )]
    ExpiredKey(&'static str),
    #[error("the other side does not speak this version of the link: {0}")]
    Protocol(String),
}

impl Ended {
    /// The label of a refusal in metrics.
    fn label(&self) -> Option<&'static str> {
        match self {
            Self::Broken(_) => None,
            Self::MissingKey => Some("missing_key"),
            Self::WrongKey => Some("wrong_key"),
            Self::ExpiredKey(_) => Some("expired_key"),
            Self::Protocol(_) => Some("protocol"),
        }
    }
}

impl From<io::ErrorKind> for Ended {
    fn from(kind: io::ErrorKind) -> Self {
        Self::Broken(kind.into())
    }
}

impl From<BadFrame> for Ended {
    fn from(why: BadFrame) -> Self {
        Self::Protocol(why.to_string())
    }
}

impl From<TlsError> for Ended {
    fn from(error: TlsError) -> Self {
        match error {
            TlsError::InvalidCertificate(
                CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. },
            ) => Self::ExpiredKey("the other side"),
            TlsError::AlertReceived(Alert::CertificateExpired) => Self::ExpiredKey("this daemon"),
            TlsError::NoCertificatesPresented => Self::MissingKey,
            TlsError::InvalidCertificate(_)
            | TlsError::AlertReceived(
                Alert::UnknownCA | Alert::BadCertificate | Alert::DecryptError,
            ) => Self::WrongKey,
            error => Self::Protocol(error.to_string()),
        }
    }
}

/// Logs each reason once for each machine, until a connection with that machine succeeds. Both sides dial again and
/// again, so each refusal repeats.
#[derive(Debug, Default)]
pub struct RefusalLog(Mutex<BTreeSet<(IpAddr, &'static str)>>);

impl RefusalLog {
    pub(crate) fn ended(&self, peer: IpAddr, why: &Ended) {
        let Some(label) = why.label() else { return };
        metrics::counter!("aft_link_refused_total", "why" => label).increment(1);
        if self.is_new(peer, label) {
            tracing::warn!(event = "link.refused", peer = %peer, "no link with this peer: {why}");
        }
    }

    /// Logs that nothing accepts connections at an address, unless a refusal has said why.
    pub(crate) fn unreachable(&self, peer: SocketAddr, why: &io::Error) {
        let is_explained = self.0.lock().iter().any(|(ip, _)| *ip == peer.ip());
        if !is_explained && self.is_new(peer.ip(), UNREACHABLE) {
            tracing::warn!(
                event = "link.unreachable",
                peer = %peer,
                "cannot connect to this peer: {why}. It is down, is cut off, or has no --cluster-key"
            );
        }
    }

    pub(crate) fn connected(&self, peer: IpAddr) {
        self.0.lock().retain(|(ip, _)| *ip != peer);
    }

    fn is_new(&self, peer: IpAddr, label: &'static str) -> bool {
        let mut logged = self.0.lock();
        if logged.len() >= LINES_MAX {
            logged.clear();
        }
        logged.insert((peer, label))
    }

    /// The reasons that were logged.
    #[cfg(test)]
    pub(crate) fn labels(&self) -> Vec<&'static str> {
        self.0.lock().iter().map(|(_, label)| *label).collect()
    }
}

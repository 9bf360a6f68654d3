//! The ways into the sidecar over the network.

use std::net::SocketAddr;
use std::path::PathBuf;

use aft_grpc_http::{AdminOptions, TlsFiles};
use clap::{ArgAction, Args};

use super::{Config, ConfigError, refused, socket_address};

/// The ways into the sidecar over the network.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Network")]
pub struct Network {
    /// Address on which the sidecar serves gRPC, such as 127.0.0.1:7654
    ///
    /// Clients on other machines need TLS, and a certificate or a token: see --tls-cert, --tls-client-ca and --tokens.
    /// Without these, a loopback address serves only the users who may use --ipc-dir.
    #[arg(long, value_name = "ADDR:PORT", value_parser = socket_address)]
    pub grpc: Option<SocketAddr>,
    /// Address on which the sidecar serves HTTP with JSON
    ///
    /// The rules for other machines and other users are those of --grpc.
    #[arg(long, value_name = "ADDR:PORT", value_parser = socket_address)]
    pub http: Option<SocketAddr>,
    /// Certificate of this sidecar for TLS on --grpc and --http, in PEM format
    ///
    /// The file may also hold the certificates that lead to the authority. The sidecar reads changed certificates and
    /// tokens within seconds.
    #[arg(long, value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// Private key of --tls-cert, in PEM format
    #[arg(long, value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
    /// Certificates of authorities, in PEM format. Each client then needs a certificate of one of them
    #[arg(long, value_name = "FILE")]
    pub tls_client_ca: Option<PathBuf>,
    /// TOML file of tokens. Each request over the network then needs one of them
    ///
    /// Each entry has a name, and the token or its sha256. It may limit the token to keys with certain prefixes, and to
    /// reading (read-only = true). aft token makes a token and its entry.
    #[arg(long, value_name = "FILE")]
    pub tokens: Option<PathBuf>,
    /// Serve other machines and users on --grpc and --http without TLS, or without certificates and tokens
    ///
    /// Without --tokens, this also opens all of --admin to everybody who reaches it, with the names of keys and the log level.
    #[arg(long, value_name = "BOOL", default_value = "false", default_missing_value = "true",
          num_args = 0..=1, require_equals = true, action = ArgAction::Set)]
    pub insecure_listen: bool,
}

impl Config {
    /// Where the admin endpoint serves, and who may use it.
    pub fn admin_options(&self) -> AdminOptions {
        let (tokens, insecure_listen) = (self.network.tokens.clone(), self.network.insecure_listen);
        AdminOptions { address: self.serving.admin, tokens, insecure_listen }
    }
}

impl Network {
    /// The files for TLS, if the options name them.
    pub fn tls(&self) -> Option<TlsFiles> {
        let (certificate, key) = (self.tls_cert.clone()?, self.tls_key.clone()?);
        Some(TlsFiles { certificate, key, client_ca: self.tls_client_ca.clone() })
    }

    /// Whether only the trusted users of this machine may send requests. [`Self::check`] then allows only ports on loopback.
    pub fn is_for_local_users(&self) -> bool {
        let demands_proof = self.tokens.is_some() || self.tls_client_ca.is_some();
        !demands_proof && !self.insecure_listen
    }

    /// Refuses incomplete TLS, and a port that other machines could use without a proof.
    pub fn check(&self) -> Result<(), ConfigError> {
        match (&self.tls_cert, &self.tls_key, &self.tls_client_ca) {
            (Some(_), None, _) => return Err(refused("tls-cert", "also give its --tls-key")),
            (None, Some(_), _) => return Err(refused("tls-key", "also give its --tls-cert")),
            (None, None, Some(_)) => {
                return Err(refused("tls-client-ca", "also give --tls-cert and --tls-key"));
            }
            _ => {}
        }
        self.check_listener("grpc", self.grpc)?;
        self.check_listener("http", self.http)
    }

    /// Other machines can reach an address that is no loopback address. Their requests could be read and forged without
    /// TLS, and would come from anybody without certificates and tokens.
    fn check_listener(&self, name: &str, address: Option<SocketAddr>) -> Result<(), ConfigError> {
        let Some(address) = address.filter(|address| !address.ip().is_loopback()) else {
            return Ok(());
        };
        let missing = match (self.tls(), &self.tokens) {
            _ if self.insecure_listen => return Ok(()),
            (None, _) => "TLS (--tls-cert and --tls-key)",
            (Some(TlsFiles { client_ca: None, .. }), None) => {
                "client certificates (--tls-client-ca) or tokens (--tokens)"
            }
            _ => return Ok(()),
        };
        let why = format!(
            "other machines can reach {address}, so {missing} must be on; or listen on 127.0.0.1, or allow everybody to \
             read and write with --insecure-listen"
        );
        Err(refused(name, why))
    }
}

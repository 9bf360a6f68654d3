//! Where a sidecar is: the forms of an address, and the search for a sidecar without one.

use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// The socket directory of `aft sidecar`.
const DEFAULT_DIRECTORY: &str = "/requests";
const FORMS: &str = "a directory, HOST:PORT, or a URL with http, https, grpc, grpcs or unix";

/// The address of a sidecar. The text is a directory, `HOST:PORT` of HTTP, or a URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Address {
    /// The directory of the sidecar's sockets.
    Directory(PathBuf),
    /// A TCP port of the sidecar.
    Port {
        /// Whether the port serves gRPC, and not HTTP.
        is_grpc: bool,
        /// Whether the port needs TLS.
        has_tls: bool,
        /// A DNS name or an IP address. An IPv6 address has its brackets.
        host: String,
        /// The number of the port.
        port: u16,
    },
}

/// A text is not the address of a sidecar.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadAddress(String);

impl Address {
    /// The sidecar of a client that has no address: `/requests` if that directory exists, or else a running `aft dev`.
    pub fn of_this_machine() -> Self {
        let dev = Self::dev_directory();
        // Every user can create a directory of this name, and would then get the requests.
        let is_own =
            dev.symlink_metadata().is_ok_and(|found| found.is_dir() && found.uid() == user());
        let is_dev = !Path::new(DEFAULT_DIRECTORY).exists() && is_own && dev.join("call").exists();
        Self::Directory(if is_dev { dev } else { DEFAULT_DIRECTORY.into() })
    }

    /// The directory in which `aft dev` of this user serves.
    pub fn dev_directory() -> PathBuf {
        let temporary = std::env::var_os("TMPDIR").filter(|path| !path.is_empty());
        temporary.map_or("/tmp".into(), PathBuf::from).join(format!("aft-dev-{}", user()))
    }

    fn of_url(scheme: &str, rest: &str) -> Option<Self> {
        let (is_grpc, has_tls, default_port) = match scheme {
            "unix" if rest.starts_with('/') => {
                return Some(Self::Directory(unescaped(rest)?.into()));
            }
            "http" => (false, false, 80),
            "https" => (false, true, 443),
            "grpc" => (true, false, 7654),
            "grpcs" => (true, true, 7654),
            _ => return None,
        };
        let rest = rest.trim_end_matches('/');
        let (host, port) = match host_and_port(rest) {
            Some(both) => both,
            None if is_host(rest) => (rest.to_owned(), default_port),
            None => return None,
        };
        Some(Self::Port { is_grpc, has_tls, host, port })
    }
}

impl FromStr for Address {
    type Err = BadAddress;

    fn from_str(text: &str) -> Result<Self, BadAddress> {
        let url = text.trim().split_once("://").filter(|(scheme, _)| !scheme.contains('/'));
        if let Some((scheme, rest)) = url {
            let scheme = scheme.to_ascii_lowercase();
            if scheme != "unix" && rest.contains('@') {
                // The message must not repeat a password.
                return Err(BadAddress(
                    "a URL cannot hold a user or a password: set AFT_TOKEN".into(),
                ));
            }
            let refused = || BadAddress(format!("{text:?} is not {FORMS}"));
            return Self::of_url(&scheme, rest).ok_or_else(refused);
        }
        let is_directory = Path::new(text).is_dir();
        match host_and_port(text.trim().trim_end_matches('/')).filter(|_| !is_directory) {
            Some((host, port)) => Ok(Self::Port { is_grpc: false, has_tls: false, host, port }),
            None if !is_directory && text.ends_with(['\r', '\n']) => Err(BadAddress(format!(
                "{text:?} ends with a carriage return or a line feed: save the file that sets it with Unix line ends"
            ))),
            None => Ok(Self::Directory(with_home(Path::new(text)))),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => write!(f, "{}", path.display()),
            Self::Port { is_grpc, has_tls, host, port } => {
                let scheme = if *is_grpc { "grpc" } else { "http" };
                write!(f, "{scheme}{}://{host}:{port}", if *has_tls { "s" } else { "" })
            }
        }
    }
}

/// Puts the home directory in the place of a leading `~`, as a sidecar does. A path that exists as it is written stays.
fn with_home(path: &Path) -> PathBuf {
    match (path.strip_prefix("~"), std::env::home_dir()) {
        (Ok(rest), Some(home)) if !path.exists() => home.iter().chain(rest).collect(),
        _ => path.into(),
    }
}

fn user() -> u32 {
    rustix::process::geteuid().as_raw()
}

/// Reads `HOST:PORT`. Without a host, the port is on this machine.
fn host_and_port(text: &str) -> Option<(String, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let host = if host.is_empty() { "127.0.0.1" } else { host };
    is_host(host).then_some((host.to_owned(), port.parse().ok()?))
}

fn is_host(text: &str) -> bool {
    match text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(ip) => ip.parse::<std::net::Ipv6Addr>().is_ok(),
        None => {
            !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
        }
    }
}

/// Replaces each `%XX` in the path of a URL.
fn unescaped(path: &str) -> Option<String> {
    let mut parts = path.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        bytes.push(u8::from_str_radix(part.get(..2)?, 16).ok()?);
        bytes.extend(part.get(2..)?.bytes());
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_a_directory_a_url_or_a_host_with_a_port() {
        for (text, meant) in [
            ("/run/aft", "/run/aft"),
            ("./localhost:8080", "./localhost:8080"),
            ("unix:///run/my%20aft", "/run/my aft"),
            ("localhost:8080", "http://localhost:8080"),
            ("localhost:8080/", "http://localhost:8080"),
            (":8080", "http://127.0.0.1:8080"),
            ("[::1]:8080\r", "http://[::1]:8080"),
            ("HTTPS://example.com/", "https://example.com:443"),
            ("grpc://10.0.0.7", "grpc://10.0.0.7:7654"),
        ] {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), meant);
        }
        for (text, why) in [
            ("redis://localhost", "is not a directory"),
            ("http://localhost:8080/v1", "is not a directory"),
            ("http://me:hush@localhost", "AFT_TOKEN"),
            ("/run/aft\r", "carriage return"),
        ] {
            let error = text.parse::<Address>().unwrap_err().to_string();
            assert!(error.contains(why) && !error.contains("hush"), "{error}");
        }
    }
}

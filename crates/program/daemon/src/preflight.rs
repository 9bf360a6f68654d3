//! `aft sidecar --check-config`: checks a configuration on this machine, beside a running sidecar if there is one.
//!
//! The checks change, lock and bind nothing. Each finding names the option that it is about.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use aft_grpc_http::TlsFiles;
use rustix::fs::{Access, access};

use crate::gateway;
use aft_config::Config;
use aft_store_open::{self as stores, StorageKind, StoreError};
use aft_unix_zeromq::SocketDirectory;

/// Time limit for resolving one name.
const RESOLVE_MAX: Duration = Duration::from_secs(5);
/// Time limit for the servers of the store.
const STORE_MAX: Duration = Duration::from_secs(20);

/// What a check has found.
#[derive(Debug)]
pub struct Finding {
    /// The option that the check is about.
    pub option: &'static str,
    /// What is right, or what is wrong.
    pub result: Result<String, String>,
}

/// Runs all checks. `asks_store` also asks the servers of the store.
pub async fn check(config: &Config, asks_store: bool) -> Vec<Finding> {
    let mut findings = vec![storage(config), ipc_dir(config)];
    if config.store.kind == StorageKind::Embedded {
        findings.push(data_dir(&config.store.data_dir));
    }
    findings.push(address("ip", config.serving.ip));
    findings.push(address("admin", config.serving.admin.ip()));
    if let Some(options) = gateway::options(config) {
        let ports = [("grpc", options.grpc), ("http", options.http)];
        findings.extend(ports.iter().filter_map(|(name, port)| Some(address(name, (*port)?.ip()))));
        if options.tls.is_some() || options.tokens.is_some() {
            let result = options.check_files().map(|()| "the certificates and tokens are valid");
            findings.push(match options.tls.as_ref().and_then(TlsFiles::date_fault) {
                Some(why) if result.is_ok() => Finding { option: "tls-cert", result: Err(why) },
                _ if options.tls.is_some() => finding("tls-cert", result.map(str::to_owned)),
                _ => finding("tokens", result.map(str::to_owned)),
            });
        }
    }
    if let Some(path) = &config.logs.history {
        let above = path.parent().filter(|above| !above.as_os_str().is_empty());
        let above = above.unwrap_or(Path::new("."));
        let result = match above.is_dir() {
            true => may_write(above),
            false => Err(format!("the directory {} does not exist", above.display())),
        };
        findings.push(Finding { option: "history", result });
    }
    if let Some(path) = &config.cluster.cluster_key {
        findings.push(finding("cluster-key", aft_cluster::channels::describe_key(path)));
    }
    if config.cluster.is_clustered()
        && let Err(why) = crate::cluster_key::key_options(config)
    {
        findings.push(Finding { option: "cluster-key", result: Err(why.to_string()) });
    }
    let cluster = config.cluster.dns.iter().map(|name| ("dns", name.clone()));
    let peers = config.cluster.peers();
    let peers = peers
        .iter()
        .filter_map(|peer| Some(("peer", aft_transport::address::host(peer)?.0.to_owned())));
    let peers: Vec<_> = peers.collect();
    for (option, host) in cluster.chain(peers) {
        findings.push(Finding { option, result: resolve(&host).await });
    }
    findings.extend(store_hosts(config).await);
    if config.store.uses_tls() {
        findings.push(Finding { option: "storage", result: stores::certificates() });
    }
    if asks_store {
        let store = config.sidecar_store_config();
        let asking = tokio::time::timeout(STORE_MAX, stores::probe(&store)).await;
        let result = match asking {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err(format!("the store did not answer within {} s", STORE_MAX.as_secs())),
        };
        findings.push(Finding { option: "storage", result });
    }
    findings
}

/// Resolves the hosts of the store. A start needs only one of them.
async fn store_hosts(config: &Config) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (option, host) in stores::hosts(&config.store) {
        findings.push(Finding { option, result: resolve(&host).await });
    }
    if findings.iter().any(|finding| finding.result.is_ok()) {
        for Finding { result, .. } in &mut findings {
            *result = result.clone().or_else(|why| Ok(format!("{why}; another host does")));
        }
    }
    findings
}

fn finding(option: &'static str, result: Result<String, impl ToString>) -> Finding {
    Finding { option, result: result.map_err(|error| error.to_string()) }
}

fn storage(config: &Config) -> Finding {
    let kind = config.store.kind;
    let result = match kind.is_built() {
        true => Ok(format!("{} is built in", kind.name())),
        false => Err(StoreError::NotBuilt(kind.name())),
    };
    finding("storage", result)
}

fn ipc_dir(config: &Config) -> Finding {
    let path = &config.serving.ipc_dir;
    let result = SocketDirectory::check(path).map_err(|error| error.to_string());
    finding("ipc-dir", result.and_then(|()| may_write(path)))
}

fn data_dir(path: &Path) -> Finding {
    let result = match stores::unfinished(path) {
        Some(why) => Err(why),
        None => aft_store_embedded::check(path).map_err(|error| error.to_string()),
    };
    finding("data-dir", result.and_then(|()| may_write(path)))
}

/// Checks that this process may create files in a directory, or may create the directory.
fn may_write(path: &Path) -> Result<String, String> {
    let absolute = std::path::absolute(path).map_err(|error| error.to_string())?;
    let existing = absolute.ancestors().find(|above| above.exists()).unwrap_or(Path::new("/"));
    let shown = existing.display();
    if !existing.is_dir() {
        return Err(format!("{shown} is not a directory"));
    }
    access(existing, Access::WRITE_OK | Access::EXEC_OK)
        .map_err(|error| format!("this user may not create files in {shown}: {error}"))?;
    Ok(match existing == absolute {
        true => format!("{shown} exists and is writable"),
        false => format!("{} can be created", absolute.display()),
    })
}

/// Checks that an address belongs to this machine.
fn address(option: &'static str, ip: IpAddr) -> Finding {
    let is_here = |ip: IpAddr| -> Result<bool, std::io::Error> {
        Ok(ip.is_loopback()
            || ip.is_unspecified()
            || if_addrs::get_if_addrs()?.iter().any(|found| found.ip() == ip))
    };
    let result = match is_here(ip) {
        Ok(true) => Ok(format!("{ip} is an address of this machine")),
        Ok(false) => Err(format!("{ip} is not an address of this machine")),
        Err(error) => Err(format!("the addresses of this machine cannot be listed: {error}")),
    };
    Finding { option, result }
}

/// Resolves `HOST` or `HOST:PORT`.
async fn resolve(host: &str) -> Result<String, String> {
    let has_port = host.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let with_port = if has_port { host.to_owned() } else { format!("{host}:0") };
    let resolving = tokio::time::timeout(RESOLVE_MAX, tokio::net::lookup_host(with_port)).await;
    let found = resolving
        .map_err(|_| format!("{host} did not resolve within {} s", RESOLVE_MAX.as_secs()))?;
    let count = found.map_err(|error| format!("{host} does not resolve: {error}"))?.count();
    if count == 0 { Err(format!("{host} has no address")) } else { Ok(format!("{host} resolves")) }
}

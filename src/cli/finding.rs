//! Finds the admin endpoint that a command of an operator means: that of the sidecar which `aft get` would use.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use aft_client::Address;
use aft_config::{AdminOptions, DEFAULT_ADMIN, Parsed, socket_address};
use aft_daemon::admin_note::{self, AdminNote};
use serde_json::Value;

use super::connect::LOCK_FILE;
use super::output;

/// The endpoint that a child opens for one command.
pub(super) const ANY_LOCAL_PORT: AdminOptions = AdminOptions {
    address: SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0),
    tokens: None,
    insecure_listen: false,
};

/// Parses the address of an admin endpoint: a port, or the socket directory of a sidecar.
pub(super) fn admin_address(text: &str) -> Result<SocketAddr, String> {
    let directory = match text.parse() {
        Ok(Address::Directory(path)) if path.is_dir() || text.contains('/') => path,
        _ => return socket_address(text),
    };
    of_directory(&directory)
}

/// The admin endpoint of the sidecar that serves a socket directory.
pub(super) fn of_directory(directory: &Path) -> Result<SocketAddr, String> {
    let unknown = || format!("no sidecar in {} names its admin endpoint", directory.display());
    noted(directory)?.ok_or_else(unknown)
}

/// Whether a command with an address in `--store` asks a sidecar of its own, and no daemon.
pub(super) fn means_store(parsed: &Parsed) -> Result<bool, String> {
    let of_daemon = ["admin", "ipc-dir"];
    if parsed.is_flag("store") {
        return match of_daemon.iter().find(|name| parsed.is_flag(name)) {
            Some(name) => Err(format!("give --store or --{name}, and not both")),
            None => Ok(true),
        };
    }
    // A daemon's variables and file name its store, too. Its health check must not succeed while the daemon is dead.
    let has_run =
        matches!(Address::of_this_machine(), Address::Directory(it) if it.join(LOCK_FILE).exists());
    Ok(!has_run && !of_daemon.iter().any(|name| parsed.is_given(name)))
}

/// Chooses between `--admin`, which is `admin`, and `--ipc-dir`. A flag wins over a variable and a file; then `--admin` wins.
/// `status` asks an endpoint for its `/status`.
pub(super) fn choose(
    parsed: &Parsed,
    admin: SocketAddr,
    ipc_dir: &Path,
    status: impl Fn(SocketAddr) -> Option<Value>,
) -> Result<SocketAddr, String> {
    if parsed.is_flag("admin") {
        return Ok(admin);
    }
    let is_named = parsed.is_given("ipc-dir");
    let sidecar = match is_named {
        true => {
            ipc_dir.to_string_lossy().parse::<Address>().map_err(|why| format!("--ipc-dir: {why}"))
        }
        false => Ok(Address::of_this_machine()),
    };
    if parsed.is_given("admin") && !parsed.is_flag("ipc-dir") {
        if let (true, Ok(Address::Directory(directory))) = (is_named, &sidecar) {
            warn_of_other(directory, admin);
        }
        return Ok(admin);
    }
    match sidecar? {
        Address::Directory(directory) => match noted(&directory)? {
            Some(address) => Ok(address),
            None if is_named => check_directory(&directory, admin, status(admin)),
            None => Ok(admin),
        },
        Address::Port { host, port, .. } => {
            let guess = socket_address(&format!("{host}:{}", DEFAULT_ADMIN.port()))?;
            let ports = status(guess).unwrap_or_default()["sidecar"]["client_ports"].take();
            let is_same = ports.as_array().is_some_and(|ports| ports.contains(&port.into()));
            is_same.then_some(guess).ok_or_else(|| {
                format!("the sidecar with the port {host}:{port} (--ipc-dir) does not answer at {guess}; give its --admin")
            })
        }
    }
}

fn noted(directory: &Path) -> Result<Option<SocketAddr>, String> {
    match admin_note::read(directory) {
        AdminNote::At(address) => Ok(Some(address)),
        AdminNote::Unknown => Ok(None),
        AdminNote::Missing => Err(format!(
            "the sidecar in {} has no admin endpoint, because it is ephemeral or another process had the default port; \
             start it with --admin 127.0.0.1:0",
            directory.display()
        )),
    }
}

fn warn_of_other(directory: &Path, admin: SocketAddr) {
    let shown = directory.display();
    match admin_note::read(directory) {
        AdminNote::Unknown => {}
        AdminNote::At(address) if address.port() == admin.port() => {}
        _ => output::print_error(format_args!(
            "asking the daemon at {admin} (--admin), which is not the sidecar in {shown} (--ipc-dir)"
        )),
    }
}

/// Refuses an endpoint whose sidecar says that it serves another directory.
fn check_directory(
    directory: &Path,
    admin: SocketAddr,
    status: Option<Value>,
) -> Result<SocketAddr, String> {
    let status = status.unwrap_or_default();
    let Some(served) = status["sidecar"]["ipc_dir"].as_str().map(Path::new) else {
        return Ok(admin);
    };
    let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    if real(directory) == real(served) || real(directory).ends_with(served) {
        return Ok(admin);
    }
    Err(format!(
        "no sidecar in {} names its admin endpoint, and the sidecar at {admin} serves {served:?}; start the sidecar, or give \
         its --admin",
        directory.display()
    ))
}

//! Checks reply addresses. Only sockets in the sidecar's own directory are accepted, so no client can make the sidecar
//! connect elsewhere.
//!
//! A client in a container may see the directory under another path. So an address with another path stands for the
//! socket with the same name in the directory, if this socket exists.

use std::os::unix::fs::FileTypeExt;

use super::{
    NEXT_SOCKET_NAME, RequestKind, SocketDirectory, TRANSACT_SOCKET_NAME, UNIX_SOCKET_NAME,
};

/// Why a reply address is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The request has no reply address.
    #[error("the request names no reply address")]
    Missing,
    /// The address has another transport than `ipc://`, or is not an endpoint.
    #[error("the reply address {0:?} does not begin with ipc://")]
    NotIpc(String),
    /// The address is not a socket directly in the sidecar's directory.
    #[error(
        "the reply address {0:?} names no socket directly in the sidecar's directory; let the client bind its socket in --ipc-dir"
    )]
    Outside(String),
    /// The address is one of the sidecar's own sockets.
    #[error("the reply address {0:?} is one of the sidecar's own sockets")]
    Own(String),
    /// The request came on the socket `call`, where a reply address must be empty.
    #[error(
        "the reply address {0:?} is not allowed: requests to \"call\" are answered on their own connection, so leave it empty"
    )]
    Unasked(String),
}

impl AddressError {
    pub(super) fn unasked(address: &str) -> Self {
        Self::Unasked(shown(address))
    }
}

/// The beginning of an address, short enough for an error message.
pub(super) fn shown(address: &str) -> String {
    address.chars().take(ADDRESS_BYTES_MAX).collect()
}

const ADDRESS_BYTES_MAX: usize = 128;

/// Returns the endpoint for the reply, if the reply address is allowed.
pub(super) fn check(address: &str, directory: &SocketDirectory) -> Result<String, AddressError> {
    if address.is_empty() {
        return Err(AddressError::Missing);
    }
    if !address.starts_with("ipc://") {
        return Err(AddressError::NotIpc(shown(address)));
    }
    let inside = name_begins(address, directory).and_then(|begins| address.get(begins..));
    let name = inside.or_else(|| address.rsplit('/').next()).unwrap_or_default();
    let is_plain_name = !name.is_empty()
        && name != "."
        && name != ".."
        && !name.contains(['/', '\0'])
        && address.len() <= ADDRESS_BYTES_MAX;
    if !is_plain_name {
        return Err(AddressError::Outside(shown(address)));
    }
    if [UNIX_SOCKET_NAME, TRANSACT_SOCKET_NAME, NEXT_SOCKET_NAME].contains(&name)
        || RequestKind::named(name.as_bytes()).is_some()
    {
        return Err(AddressError::Own(shown(address)));
    }
    if inside.is_some() {
        return Ok(address.to_owned());
    }
    let path = directory.path_of(name);
    // A link is not followed, because it could lead out of the directory.
    if !path.symlink_metadata().is_ok_and(|found| found.file_type().is_socket()) {
        return Err(AddressError::Outside(shown(address)));
    }
    Ok(format!("ipc://{}", path.display()))
}

/// The position of the socket's name in an address, if the address is in the sidecar's directory.
pub(super) fn name_begins(address: &str, directory: &SocketDirectory) -> Option<usize> {
    let path = address.strip_prefix("ipc://")?;
    let inside = |spelling: &String| path.strip_prefix(spelling.as_str())?.strip_prefix('/');
    let name = directory.spellings().iter().find_map(inside)?;
    Some(address.len() - name.len())
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn only_sockets_in_the_directory_are_answered() {
        let place = tempfile::tempdir().unwrap();
        let directory = SocketDirectory::lock(place.path()).unwrap();
        let here = &directory.spellings()[0];
        let good = format!("ipc://{here}/get_0");
        assert_eq!(check(&good, &directory), Ok(good.clone()));
        for name in ["commit", "call", "transact", "next"] {
            let own = format!("ipc://{here}/{name}");
            assert_eq!(check(&own, &directory), Err(AddressError::Own(own.clone())));
        }
        for outside in [
            format!("ipc://{here}/../x"),
            format!("ipc://{here}/a/b"),
            format!("ipc://{here}/.."),
            format!("ipc://{here}/"),
            format!("ipc://{here}"),
            format!("ipc://{here}x/get_0"),
            "ipc://@abstract".to_owned(),
            "ipc:///etc/x".to_owned(),
        ] {
            let refused = check(&outside, &directory);
            assert_eq!(refused, Err(AddressError::Outside(outside.clone())), "{outside}");
        }
        for other in ["tcp://10.0.0.1:80", "inproc://x", "get_0", "\u{0}"] {
            assert_eq!(check(other, &directory), Err(AddressError::NotIpc(other.to_owned())));
        }
        assert_eq!(check("", &directory), Err(AddressError::Missing));
    }

    #[test]
    fn another_path_stands_for_the_socket_of_that_name() {
        let place = tempfile::tempdir().unwrap();
        let directory = SocketDirectory::lock(place.path()).unwrap();
        let path = |name: &str| place.path().join(name);
        let _bound = ["get_0", "get"].map(|name| UnixListener::bind(path(name)).unwrap());
        std::os::unix::fs::symlink(path("get_0"), path("link")).unwrap();
        std::fs::write(path("file"), "").unwrap();
        let here = format!("ipc://{}", path("get_0").display());
        assert_eq!(check("ipc:///mounted/get_0", &directory), Ok(here));
        for name in ["get_1", "link", "file", "get", "..", ""] {
            assert!(check(&format!("ipc:///mounted/{name}"), &directory).is_err(), "{name}");
        }
    }

    #[test]
    fn a_link_to_the_directory_is_the_directory() {
        let place = tempfile::tempdir().unwrap();
        let real = place.path().join("real");
        std::fs::create_dir(&real).unwrap();
        let link = place.path().join("link");
        std::os::unix::fs::symlink(&real, &link).unwrap();
        let directory = SocketDirectory::lock(&link).unwrap();
        for spelling in [&link, &real.canonicalize().unwrap()] {
            let address = format!("ipc://{}/put_1", spelling.display());
            assert!(check(&address, &directory).is_ok(), "{address}");
        }
    }
}

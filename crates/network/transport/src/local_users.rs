//! The users of this machine whom a daemon trusts on loopback.
//!
//! Every user can connect to a port on loopback, whereas the permissions of a Unix socket keep others out. So a port
//! admits the users whom the daemon's socket would admit.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::sending_user::Ends;

/// Connecting to a socket needs the permission to write to it, and to search each directory above it.
const WRITE: u32 = 0o2;
const SEARCH: u32 = 0o1;

/// Root, the daemon's own user, and the users who may connect to its socket. The default is for a daemon without a socket.
#[derive(Debug, Clone, Default)]
pub struct LocalUsers {
    socket: Option<PathBuf>,
}

impl LocalUsers {
    /// For a daemon whose clients connect to this Unix socket.
    pub fn of_socket(socket: PathBuf) -> Self {
        Self { socket: Some(socket) }
    }

    /// Whether one of these users has opened a connection.
    pub fn have_opened(&self, connection: Ends) -> bool {
        let Some(id) = connection.sending_user() else { return false };
        if id == 0 || id == rustix::process::geteuid().as_raw() {
            return true;
        }
        self.socket.as_deref().is_some_and(|socket| User::of_this_machine(id).may_connect(socket))
    }
}

struct User {
    id: u32,
    groups: Vec<u32>,
}

impl User {
    /// The kernel does not tell the groups of a connection's process, so they come from the machine's files.
    fn of_this_machine(id: u32) -> Self {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        Self { id, groups: groups_of(id, &read("/etc/passwd"), &read("/etc/group")) }
    }

    fn may_connect(&self, socket: &Path) -> bool {
        let Ok(socket) = socket.canonicalize() else { return false };
        let may = |path: &Path, permission: u32| {
            fs::metadata(path).is_ok_and(|file| self.permissions(&file) & permission != 0)
        };
        may(&socket, WRITE) && socket.ancestors().skip(1).all(|directory| may(directory, SEARCH))
    }

    /// The three bits of a file's mode that apply to this user.
    fn permissions(&self, file: &Metadata) -> u32 {
        let shift: u32 = if file.uid() == self.id {
            6
        } else if self.groups.contains(&file.gid()) {
            3
        } else {
            0
        };
        (file.mode() >> shift) & 0o7
    }
}

/// The primary group of a user, and the groups that list the user as a member.
fn groups_of(id: u32, passwd: &str, group: &str) -> Vec<u32> {
    let Some((name, _, primary)) = passwd.lines().filter_map(entry).find(|user| user.1 == id)
    else {
        return Vec::new();
    };
    let mut groups: Vec<u32> = primary.parse::<u32>().into_iter().collect();
    for (_, number, members) in group.lines().filter_map(entry) {
        if members.split(',').any(|member| member == name) {
            groups.push(number);
        }
    }
    groups
}

/// The name, the id and the fourth field of a line. That field has a user's primary group, or a group's members.
fn entry(line: &str) -> Option<(&str, u32, &str)> {
    let mut fields = line.split(':');
    let name = fields.next()?;
    let id = fields.nth(1)?.parse::<u32>().ok()?;
    Some((name, id, fields.next()?))
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_user_has_a_primary_group_and_those_that_list_it() {
        let passwd = "# users\nweb:x:33:34::/var/www:/bin/false\nweb2:x:35:35::/:/bin/false\n";
        let group = "web:x:34:\naft:x:900:mail,web\nstaff:x:50:web2\n";
        assert_eq!(groups_of(33, passwd, group), [34, 900]);
        assert!(groups_of(36, passwd, group).is_empty());
    }

    #[test]
    fn a_user_needs_the_permissions_of_the_socket_and_of_its_directory() {
        let place = tempfile::tempdir_in("/tmp").unwrap();
        let socket = place.path().join("call");
        fs::write(&socket, "").unwrap();
        let file = fs::metadata(&socket).unwrap();
        let member = User { id: file.uid() + 1, groups: vec![file.gid()] };
        let stranger = User { id: file.uid() + 1, groups: Vec::new() };
        for (of_directory, of_socket, expected) in [
            (0o770, 0o770, [true, false]),
            (0o755, 0o770, [true, false]),
            (0o700, 0o770, [false, false]),
            (0o755, 0o777, [true, true]),
        ] {
            fs::set_permissions(place.path(), Permissions::from_mode(of_directory)).unwrap();
            fs::set_permissions(&socket, Permissions::from_mode(of_socket)).unwrap();
            assert_eq!([member.may_connect(&socket), stranger.may_connect(&socket)], expected);
        }
    }
}

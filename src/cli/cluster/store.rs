//! The store that a local cluster starts: a Redis server, or `aft anna-server`.

use std::fs;
use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::{Failure, Result, files};
use crate::cli::token;

/// Programs that serve Redis's protocol. Debian's `redis-tools` has the server under the last name, without a service.
const PROGRAMS: [&str; 3] = ["redis-server", "valkey-server", "redis-check-rdb"];
/// The port of Redis, before the cluster's offset is added.
pub(super) const REDIS_PORT: u16 = 6450;
const INSTALL: &str = "install Redis or Valkey, on Debian with: apt-get install redis-tools";

/// A kind of store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StoreKind {
    /// The Redis or Valkey that is installed.
    Redis,
    /// `aft anna-server`.
    Anna,
    /// A server of the user's.
    External,
}

/// The value of `--store`.
#[derive(Clone)]
pub(super) enum StoreArg {
    Own(StoreKind),
    Url(String),
}

impl StoreArg {
    /// The parser's error would quote the text, so it takes each one that may have a password.
    pub(super) fn parse(text: &str) -> std::result::Result<Self, &'static str> {
        match text {
            "redis" => Ok(Self::Own(StoreKind::Redis)),
            "anna" => Ok(Self::Own(StoreKind::Anna)),
            _ if text.contains([':', '@', '=']) => Ok(Self::Url(text.to_owned())),
            _ => Err("expected redis, anna, or the URL of a Redis or a PostgreSQL"),
        }
    }

    pub(super) fn kind(&self) -> StoreKind {
        match self {
            Self::Own(kind) => *kind,
            Self::Url(_) => StoreKind::External,
        }
    }
}

/// The Redis server of a cluster.
#[derive(Serialize, Deserialize)]
pub(super) struct Redis {
    program: PathBuf,
    /// Without a password, each user of the machine could make the server write files.
    password: String,
}

impl Redis {
    /// The server for a new cluster. `None` stands for another store.
    pub(super) fn choose(wanted: Option<StoreKind>) -> Result<Option<Self>> {
        match (wanted, find_program()) {
            (Some(StoreKind::Anna | StoreKind::External), _) | (None, None) => Ok(None),
            (Some(StoreKind::Redis), None) => Err(Failure(format!("cannot use Redis; {INSTALL}"))),
            (_, Some(program)) => {
                Ok(Some(Self { program, password: token::random_text().map_err(Failure)? }))
            }
        }
    }

    /// Writes the server's files into `place`. Returns the program and its configuration file.
    pub(super) fn prepare(&self, place: &Path, address: SocketAddrV4) -> Result<[PathBuf; 2]> {
        // The program goes by the name that it is called by.
        let (link, file) = (place.join("redis-server"), place.join("redis.conf"));
        let (ip, port, password) = (address.ip(), address.port(), &self.password);
        let text = format!(
            "bind {ip}\nport {port}\nrequirepass {password}\nsave \"\"\nappendonly yes\nappendfsync always\n"
        );
        let _ = fs::remove_file(&link);
        let written = fs::create_dir_all(place)
            .and_then(|()| std::os::unix::fs::symlink(&self.program, &link))
            .and_then(|()| files::write_private(&file, text.as_bytes()));
        written.map(|()| [link, file]).map_err(Failure::of_file(place))
    }

    pub(super) fn url(&self, address: SocketAddrV4) -> String {
        format!("redis://:{}@{address}", self.password)
    }
}

fn find_program() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").filter(|_| cfg!(feature = "redis"))?;
    let in_path = |name: &&str| {
        std::env::split_paths(&path).map(|at| at.join(name)).find(|file| file.is_file())
    };
    std::path::absolute(PROGRAMS.iter().find_map(in_path)?).ok()
}

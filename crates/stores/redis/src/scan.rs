//! Reads all keys, or all fields of a hash, a part at a time.

use bytes::Bytes;

use super::{Command, Result, Route, Server};

/// The position of a scan through the keys of all masters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KeyScan {
    /// The addresses of the masters that the scan has not completed. The last one comes next.
    pub masters: Vec<String>,
    cursor: u64,
}

impl KeyScan {
    pub async fn start(server: &Server) -> Result<Self> {
        let sizes = server.ask_masters::<u64>(Command::new("DBSIZE")).await?;
        Ok(Self { masters: sizes.into_iter().map(|(address, _)| address).collect(), cursor: 0 })
    }

    /// Looks at about `count` more keys, and returns those that match. Returns `None` at the end.
    pub async fn next(
        &mut self,
        server: &Server,
        pattern: &str,
        count: usize,
    ) -> Result<Option<Vec<Bytes>>> {
        let Some(master) = self.masters.last() else { return Ok(None) };
        let scan = Command::new("SCAN").number(self.cursor).arg("MATCH").arg(pattern);
        let scan = scan.arg("COUNT").number(count.max(1) as u64).to(Route::Master(master.clone()));
        let found;
        (self.cursor, found) = server.ask(scan).await?;
        if self.cursor == 0 {
            self.masters.pop();
        }
        Ok(Some(found))
    }
}

/// Looks at about `count` fields of a hash. Returns the next cursor, which is 0 at the end, and the fields with their
/// values.
pub(super) async fn scan_hash(
    server: &Server,
    name: &str,
    cursor: u64,
    count: usize,
) -> Result<(u64, Vec<(Bytes, Bytes)>)> {
    let scan = Command::new("HSCAN").arg(name).number(cursor);
    let scan = scan.arg("COUNT").number(count.max(1) as u64);
    let (next, found): (_, Vec<Bytes>) = server.ask(scan).await?;
    Ok((
        next,
        found.as_chunks::<2>().0.iter().map(|pair| (pair[0].clone(), pair[1].clone())).collect(),
    ))
}

//! The baseline of `aft bench ipc`: a process that answers requests with prepared replies. Its times are the cost of the
//! sockets, the kernel and the client.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use aft_transport::Responder;
use aft_unix_zeromq::RequestKind;

use crate::{BenchError, cannot, messages};

const SEND_MAX: Duration = Duration::from_secs(5);

/// Options of the hidden subcommand.
#[derive(Debug, Args)]
pub struct EchoOptions {
    /// Directory of the sockets, which have the names of the sidecar's sockets
    #[arg(long)]
    ipc_dir: PathBuf,
    /// Size of the value in the reply to a get
    #[arg(long)]
    value_bytes: usize,
}

/// Answers until the process is killed.
pub(crate) fn run(options: &EchoOptions) -> Result<String, BenchError> {
    let dir = &options.ipc_dir;
    std::fs::create_dir_all(dir).map_err(cannot(format!("create {}", dir.display())))?;
    let endpoints =
        RequestKind::ALL.map(|kind| format!("ipc://{}", dir.join(kind.name()).display()));
    let mut responder =
        Responder::bind(&endpoints, SEND_MAX).map_err(cannot("bind the sockets"))?;
    let value = vec![7; options.value_bytes].into();
    let replies = RequestKind::ALL.map(|kind| (kind, messages::prepared_reply(kind, &value)));
    writeln!(std::io::stdout(), "ready").map_err(cannot("print \"ready\""))?;
    loop {
        let reply = |socket: usize, request: &[u8]| {
            let (kind, reply) = replies.get(socket)?;
            Some((messages::reply_to(*kind, request), reply.clone()))
        };
        responder.serve(reply).map_err(cannot("answer"))?;
    }
}

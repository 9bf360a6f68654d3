//! `aft bench grpc`: what a cached get over gRPC costs next to a gRPC server that does nothing.

use aft_client::grpc::v1::GetRequest;
use aft_client::grpc::v1::aft_client::AftClient;
use aft_client::grpc::{connect, origin};
use bytes::Bytes;
use clap::Args;
use serde::Serialize;

use crate::client::SidecarClient;
use crate::figures::{Figures, compare};
use crate::measure::{Stopwatch, Way, Work, measure};
use crate::messages::key;
use crate::report::{Results, report};
use crate::run::{Process, Run, RunOptions};
use crate::sidecar::{Sidecar, StoreArgs, field};
use crate::{BenchError, cannot};

/// Measure gets over gRPC next to a server that does nothing.
///
/// The same clients send the same requests to a gRPC server that returns a prepared reply, and to a sidecar, which answers
/// from its cache. Each client waits for its reply before it sends the next request.
#[derive(Debug, Args, Serialize)]
pub struct GrpcOptions {
    /// Numbers of clients
    #[arg(long, value_delimiter = ',', default_value = "1,16", value_name = "N,N,…")]
    clients: Vec<usize>,
    /// Seconds of a round for each server, without the warm-up
    #[arg(long, default_value_t = 2.0, value_name = "SECONDS")]
    seconds_per_round: f64,
    /// Rounds for each number of clients
    #[arg(long, default_value_t = 5, value_name = "N")]
    rounds: usize,
    /// Size of the values
    #[arg(long, default_value_t = 1024, value_name = "BYTES")]
    value_bytes: usize,
    #[command(flatten)]
    #[serde(skip)]
    run: RunOptions,
}

/// The figures for each number of clients: those of the server that does nothing, then those of the sidecar.
#[derive(Serialize)]
struct GrpcResults {
    cells: Vec<(usize, Vec<Figures>)>,
}

pub(crate) fn run(options: &GrpcOptions) -> Result<String, BenchError> {
    let run = Run::begin(&options.run)?;
    let port = [("--grpc", "127.0.0.1:0")];
    let sidecar = Sidecar::start(&run, "sidecar", &StoreArgs::new("memory", &[]), &port)?;
    let value: Bytes = vec![7; options.value_bytes].into();
    SidecarClient::connect(&sidecar.ipc_dir)?.fill(1, &value)?;
    let (echo, echo_address) = start_echo(&run, options.value_bytes)?;
    let cell = |clients: &usize| {
        run.step(format!("{clients} clients"));
        let way = |name: &str, server: &Process, address: &str| {
            let clients = (0..*clients).map(|_| gets(address)).collect::<Result<_, _>>()?;
            Ok::<_, BenchError>(Way::new(name, Some(server.pid()), clients))
        };
        let ways = vec![
            way("a gRPC server that does nothing", &echo, &echo_address)?,
            way("sidecar", &sidecar.process, &sidecar.address("grpc"))?,
        ];
        Ok((*clients, measure(ways, options.rounds, options.seconds_per_round)?))
    };
    let cells = options.clients.iter().map(cell).collect::<Result<_, BenchError>>()?;
    report(options.run.json, options, &GrpcResults { cells })
}

fn start_echo(run: &Run, value_bytes: usize) -> Result<(Process, String), BenchError> {
    let mut command = run.this_program()?;
    command.args(["bench", "grpc-echo", "--value-bytes", &value_bytes.to_string()]);
    let echo = run.spawn("echo", &mut command)?;
    let address = field(&echo.wait_for("ready")?, "grpc");
    Ok((echo, address))
}

/// A client with a connection of its own that reads one key again and again.
fn gets(address: &str) -> Result<Work<'static>, BenchError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(cannot("start a client"))?;
    let connection = runtime.block_on(connect(address)).map_err(cannot("connect over gRPC"))?;
    let mut client = AftClient::with_origin(connection, origin());
    let request = GetRequest { attempt: String::new(), keys: vec![key(0)] };
    Ok(Box::new(move || {
        let watch = Stopwatch::start();
        let reply = runtime.block_on(client.get(request.clone())).map_err(cannot("read"))?;
        let timings = watch.stop("get");
        match reply.get_ref().entries.first().and_then(|entry| entry.value.as_ref()) {
            Some(_) => Ok(timings),
            None => Err(BenchError::Failed("the key has no value".to_owned())),
        }
    }))
}

impl Results for GrpcResults {
    fn render(&self) -> String {
        let table = |(clients, ways): &(usize, Vec<Figures>)| {
            compare(&format!("{clients} clients"), ways) + "\n"
        };
        self.cells.iter().map(table).collect()
    }
}

//! `aft bench http`: what a cached read over HTTP costs next to a server without logic.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use axum::Router;
use axum::routing::get;
use bytes::Bytes;
use clap::Args;
use serde::Serialize;

use crate::client::SidecarClient;
use crate::figures::{Figures, compare};
use crate::measure::{Stopwatch, Way, Work, measure};
use crate::messages::key;
use crate::report::{Results, report};
use crate::run::{Run, RunOptions};
use crate::sidecar::{Sidecar, StoreArgs, field};
use crate::{BenchError, cannot};

const RESPONSE_MAX: Duration = Duration::from_secs(15);

/// Measure cached reads over HTTP next to an axum server that does nothing.
///
/// The same clients read values from both servers, each over one connection that stays open. The sidecar keeps its data in
/// memory.
#[derive(Debug, Args, Serialize)]
pub struct HttpOptions {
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
    #[arg(long, default_value_t = 4096, value_name = "BYTES")]
    value_bytes: usize,
    /// Number of keys
    #[arg(long, default_value_t = 1000, value_name = "N")]
    keys: usize,
    #[command(flatten)]
    #[serde(skip)]
    run: RunOptions,
}

/// Options of the hidden subcommand.
#[derive(Debug, Args)]
pub struct HttpEchoOptions {
    /// Size of the value in each response
    #[arg(long)]
    value_bytes: usize,
}

#[derive(Serialize)]
struct HttpResults {
    cells: Vec<Cell>,
}

/// The figures for one number of clients: those of the server without logic, then the sidecar's.
#[derive(Serialize)]
struct Cell {
    clients: usize,
    ways: Vec<Figures>,
}

pub(crate) fn run(options: &HttpOptions) -> Result<String, BenchError> {
    let run = Run::begin(&options.run)?;
    let value: Bytes = vec![7; options.value_bytes].into();
    let memory = StoreArgs::new("memory", &[]);
    let sidecar = Sidecar::start(&run, "sidecar", &memory, &[("--http", "127.0.0.1:0")])?;
    SidecarClient::connect(&sidecar.ipc_dir)?.fill(options.keys, &value)?;
    let mut command = run.this_program()?;
    command.args(["bench", "http-echo", "--value-bytes", &options.value_bytes.to_string()]);
    let echo = run.spawn("axum", &mut command)?;
    let echo_address = field(&echo.wait_for("ready")?, "http");
    let cell = |clients: &usize| {
        run.step(format!("{clients} clients"));
        let way = |name: &str, pid: u32, address: &str| {
            let reads = |_| HttpClient::connect(address)?.reads(options.keys, options.value_bytes);
            let clients = (0..*clients).map(reads).collect::<Result<_, BenchError>>()?;
            Ok::<_, BenchError>(Way::new(name, Some(pid), clients))
        };
        let ways = vec![
            way("axum", echo.pid(), &echo_address)?,
            way("sidecar", sidecar.process.pid(), &sidecar.address("http"))?,
        ];
        let ways = measure(ways, options.rounds, options.seconds_per_round)?;
        Ok(Cell { clients: *clients, ways })
    };
    let cells = options.clients.iter().map(cell).collect::<Result<_, BenchError>>()?;
    report(options.run.json, options, &HttpResults { cells })
}

impl Results for HttpResults {
    fn render(&self) -> String {
        let cells = self.cells.iter();
        cells.map(|cell| compare(&format!("{} clients", cell.clients), &cell.ways) + "\n").collect()
    }
}

/// Serves the same value at every path until the process is killed. The runtime is like that of the sidecar.
pub(crate) fn serve_echo(options: &HttpEchoOptions) -> Result<String, BenchError> {
    let value = Bytes::from(vec![7; options.value_bytes]);
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.map_err(cannot("start a runtime"))?.block_on(async {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let listener = tokio::net::TcpListener::bind(address).await;
        let listener = listener.map_err(cannot("listen"))?;
        let address = listener.local_addr().map_err(cannot("listen"))?;
        writeln!(std::io::stdout(), "ready http={address}").map_err(cannot("print \"ready\""))?;
        let router = Router::new().route("/{*path}", get(async move || value));
        axum::serve(listener, router).await.map_err(cannot("serve"))
    })?;
    Ok(String::new())
}

/// A client that costs little, so that the ratio is that of the servers.
struct HttpClient {
    stream: TcpStream,
    response: Vec<u8>,
}

impl HttpClient {
    fn connect(address: &str) -> Result<Self, BenchError> {
        let stream =
            TcpStream::connect(address).map_err(cannot(format!("connect to {address}")))?;
        stream.set_nodelay(true).map_err(cannot("set up a connection"))?;
        stream.set_read_timeout(Some(RESPONSE_MAX)).map_err(cannot("set up a connection"))?;
        Ok(Self { stream, response: Vec::new() })
    }

    /// Reads of any of the first `keys` keys as the work of a client.
    fn reads(mut self, keys: usize, value_bytes: usize) -> Result<Work<'static>, BenchError> {
        Ok(Box::new(move || {
            let path = format!("/v1/keys/{}", key(fastrand::usize(..keys)));
            let watch = Stopwatch::start();
            let found = self.get(&path)?;
            let timings = watch.stop("get");
            if found == value_bytes {
                return Ok(timings);
            }
            Err(BenchError::Failed(format!("{path} has {found} bytes instead of {value_bytes}")))
        }))
    }

    /// Returns the length of the body.
    fn get(&mut self, path: &str) -> Result<usize, BenchError> {
        let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
        self.stream.write_all(request.as_bytes()).map_err(cannot("send a request"))?;
        self.response.clear();
        let mut part = [0; 16 << 10];
        loop {
            let read = self.stream.read(&mut part).map_err(cannot("read a response"))?;
            self.response.extend_from_slice(part.get(..read).unwrap_or_default());
            match lengths(&self.response) {
                Some((head, body)) if self.response.len() >= head + body => return Ok(body),
                _ if read == 0 => {
                    return Err(BenchError::Failed("the server closed a connection".to_owned()));
                }
                _ => {}
            }
        }
    }
}

/// The lengths of the head and the body, when the head is complete.
fn lengths(response: &[u8]) -> Option<(usize, usize)> {
    let head = response.windows(4).position(|end| end == b"\r\n\r\n")? + 4;
    let text = std::str::from_utf8(response.get(..head)?).ok()?;
    let length = text.lines().find_map(|line| line.strip_prefix("content-length: "))?;
    Some((head, length.parse().ok()?))
}

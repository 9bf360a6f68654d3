//! The baseline of `aft bench grpc`: a server that returns a prepared reply. It is built from the parts of the library's
//! own server, with the same defaults.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::io::Write;

use aft_client::grpc::v1::{Entry, GetRequest, GetResponse};
use axum::Router;
use axum::body::Body;
use clap::Args;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tonic::server::{Grpc, UnaryService};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use crate::messages::key;
use crate::{BenchError, cannot};

/// Options of the hidden subcommand.
#[derive(Debug, Args)]
pub struct GrpcEchoOptions {
    /// Size of the value in the reply
    #[arg(long)]
    value_bytes: usize,
}

/// The method Get.
#[derive(Clone)]
struct Prepared(GetResponse);

impl UnaryService<GetRequest> for Prepared {
    type Response = GetResponse;
    type Future = Ready<Result<Response<GetResponse>, Status>>;

    fn call(&mut self, _: Request<GetRequest>) -> Self::Future {
        ready(Ok(Response::new(self.0.clone())))
    }
}

/// Answers until the process is killed.
pub(crate) fn run(options: &GrpcEchoOptions) -> Result<String, BenchError> {
    let value = Some(vec![7; options.value_bytes].into());
    let entry = Entry { key: key(0), value, timestamp_ns: 1, ..Entry::default() };
    let prepared = Prepared(GetResponse { entries: vec![entry] });
    let runtime = tokio::runtime::Runtime::new().map_err(cannot("start a runtime"))?;
    runtime.block_on(serve(prepared)).map_err(cannot("serve"))
}

async fn serve(prepared: Prepared) -> std::io::Result<String> {
    let answer = move |request: axum::http::Request<Body>| {
        let prepared = prepared.clone();
        async move {
            let mut grpc = Grpc::new(ProstCodec::<GetResponse, GetRequest>::default());
            Ok::<_, Infallible>(grpc.unary(prepared, request).await)
        }
    };
    let service = tower::service_fn(answer);
    let router = Router::new().route_service("/{service}/{method}", service).with_state(());
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    writeln!(std::io::stdout(), "ready grpc={}", listener.local_addr()?)?;
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let service = TowerToHyperService::new(router.clone());
        let http = http2::Builder::new(TokioExecutor::new());
        tokio::spawn(http.serve_connection(TokioIo::new(stream), service));
    }
}

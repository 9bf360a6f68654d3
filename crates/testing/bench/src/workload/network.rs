//! The ways to run a transaction over the network.

use std::time::Duration;

use aft_client::grpc::Credentials;
use aft_client::{Change, Client, Error, ErrorCode, Isolation, Started};
use bytes::Bytes;
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use ureq::http::Response;
use ureq::{Agent, Body};

use super::IsolationLevel;
use super::session::Session;
use crate::messages::key;
use crate::{BenchError, cannot};

/// The sidecar answers all requests within 10 s.
const RESPONSE_MAX: Duration = Duration::from_secs(15);

/// A client of the gRPC port, with a connection of its own.
pub(super) struct GrpcSession {
    client: Client,
    isolation: Isolation,
    attempt: String,
    runtime: Runtime,
}

impl GrpcSession {
    pub(super) fn new(address: &str, level: IsolationLevel) -> Result<Self, BenchError> {
        let isolation = match level {
            IsolationLevel::ReadAtomic => Isolation::ReadAtomic,
            IsolationLevel::UpdateAtomic => Isolation::UpdateAtomic,
            IsolationLevel::Serializable => Isolation::Serializable,
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(cannot("start a client"))?;
        let client = Client::grpc(address, Credentials::default()).map_err(failed)?;
        Ok(Self { client, isolation, attempt: String::new(), runtime })
    }
}

impl Session for GrpcSession {
    fn begin(&mut self, id: &str) -> Result<(), BenchError> {
        match self.runtime.block_on(self.client.start(Some(id), &[])).map_err(failed)? {
            Started::Running { attempt, .. } => self.attempt = attempt,
            other => return Err(BenchError::Failed(format!("{id} does not start: {other:?}"))),
        }
        Ok(())
    }

    fn read(&mut self, number: usize) -> Result<Bytes, BenchError> {
        let key = key(number);
        let found = self.runtime.block_on(self.client.get(Some(&self.attempt), &[key.as_str()]));
        let found = found.map_err(failed)?.pop().flatten();
        Ok(found.ok_or_else(|| BenchError::Failed(format!("{key} is missing")))?.bytes)
    }

    fn write(&mut self, number: usize, value: &Bytes) -> Result<(), BenchError> {
        let changes = vec![(key(number), Change::Value(value.clone()))];
        self.runtime.block_on(self.client.put(Some(&self.attempt), changes)).map_err(failed)
    }

    fn commit(&mut self) -> Result<(), BenchError> {
        let commit = self.client.commit(&self.attempt, &[], self.isolation);
        self.runtime.block_on(commit).map(drop).map_err(failed)
    }

    fn shows_writes_at_once(&self) -> bool {
        false
    }
}

/// A client of the HTTP port, with a connection of its own.
pub(super) struct HttpSession {
    agent: Agent,
    transactions: String,
    isolation: IsolationLevel,
    /// The URL of the running transaction.
    url: String,
}

impl HttpSession {
    pub(super) fn new(address: &str, isolation: IsolationLevel) -> Self {
        let config = Agent::config_builder().timeout_global(Some(RESPONSE_MAX)).proxy(None);
        let agent = Agent::new_with_config(config.http_status_as_error(false).build());
        let transactions = format!("http://{address}/v1/transactions");
        Self { agent, transactions, isolation, url: String::new() }
    }

    fn url_of(&self, number: usize) -> String {
        format!("{}/keys/{}", self.url, key(number))
    }
}

impl Session for HttpSession {
    fn begin(&mut self, id: &str) -> Result<(), BenchError> {
        let request = json!({"id": id, "isolation": self.isolation});
        let begun = document(&body(self.agent.post(&self.transactions).send_json(request))?)?;
        begun["url"].as_str().unwrap_or_default().clone_into(&mut self.url);
        Ok(())
    }

    fn read(&mut self, number: usize) -> Result<Bytes, BenchError> {
        body(self.agent.get(self.url_of(number)).call()).map(Bytes::from)
    }

    fn write(&mut self, number: usize, value: &Bytes) -> Result<(), BenchError> {
        body(self.agent.put(self.url_of(number)).send(&value[..])).map(drop)
    }

    fn commit(&mut self) -> Result<(), BenchError> {
        body(self.agent.post(format!("{}/commit", self.url)).send_empty()).map(drop)
    }

    fn shows_writes_at_once(&self) -> bool {
        false
    }
}

/// The body of a response that reports a success.
fn body(response: Result<Response<Body>, ureq::Error>) -> Result<Vec<u8>, BenchError> {
    let mut response = response.map_err(cannot("send a request over HTTP"))?;
    let body =
        response.body_mut().with_config().read_to_vec().map_err(cannot("read a response"))?;
    if response.status().is_success() {
        return Ok(body);
    }
    let problem = document(&body)?;
    let code = problem["code"].as_str().and_then(ErrorCode::named).unwrap_or(ErrorCode::Internal);
    Err(failed(Error::new(code, problem["detail"].as_str().unwrap_or_default())))
}

fn document(body: &[u8]) -> Result<Value, BenchError> {
    serde_json::from_slice(body).map_err(cannot("read the JSON of a response"))
}

fn failed(error: Error) -> BenchError {
    match error.code.is_retryable() {
        true => BenchError::Refused(error.detail),
        false => BenchError::Failed(error.to_string()),
    }
}

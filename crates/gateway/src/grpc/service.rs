//! The service `aft.v1.Aft`.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use aft_client::grpc::SESSION_TOKEN;
use aft_client::{Change, Error, ErrorCode, Outcome, SessionToken};
use futures_util::Stream;
use tonic::{Request, Response, Status};

use super::proto::v1::aft_server::Aft;
use super::proto::v1::{self, Entry};
use super::scan;
use super::status::{elsewhere, failed};
use super::{opened, start};
use crate::Shared;
use crate::attempt;

pub(super) struct Service(pub(super) Arc<Shared>);

impl Service {
    /// The attempt id in a request that needs one.
    fn attempt<'a>(&self, name: &'a str) -> Result<&'a str, Status> {
        let attempt = self.0.attempt_here(name).map_err(elsewhere)?;
        attempt.ok_or_else(|| {
            invalid("the request has no attempt; use the one from the reply to Start")
        })
    }
}

#[tonic::async_trait]
impl Aft for Service {
    async fn transact(
        &self,
        _: Request<v1::TransactRequest>,
    ) -> Result<Response<v1::TransactResponse>, Status> {
        Err(Status::unimplemented("the gateway has no way to the door"))
    }

    async fn start(
        &self,
        request: Request<v1::StartRequest>,
    ) -> Result<Response<v1::StartResponse>, Status> {
        let (caller, v1::StartRequest { id, after }) = opened(request)?;
        let after: Result<Vec<SessionToken>, _> = after.iter().map(|token| token.parse()).collect();
        let after = after.map_err(invalid)?;
        let id = Some(id.as_str()).filter(|id| !id.is_empty());
        start(&self.0, &caller, id, &after).await.map(Response::new)
    }

    async fn migrate(
        &self,
        request: Request<v1::MigrateRequest>,
    ) -> Result<Response<v1::MigrateResponse>, Status> {
        let (caller, v1::MigrateRequest { attempt, node }) = opened(request)?;
        let (attempt, named) = attempt::split(&attempt);
        let upstream = if node.is_empty() { named.unwrap_or_default() } else { &node };
        if attempt.is_empty() || upstream.is_empty() {
            return Err(invalid(
                "the request needs an attempt, and the node on which it ran before",
            ));
        }
        let node = caller.client.continue_from(attempt, upstream).await.map_err(failed)?;
        let attempt = self.0.attempt_name(attempt);
        Ok(Response::new(v1::MigrateResponse { attempt, node }))
    }

    async fn get(
        &self,
        request: Request<v1::GetRequest>,
    ) -> Result<Response<v1::GetResponse>, Status> {
        let (caller, v1::GetRequest { attempt, keys }) = opened(request)?;
        let attempt = self.0.attempt_here(&attempt).map_err(elsewhere)?;
        for key in &keys {
            caller.rights.check_read(key).map_err(failed)?;
        }
        let names: Vec<&str> = keys.iter().map(String::as_str).collect();
        let values = caller.client.get(attempt, &names).await.map_err(failed)?;
        let entry = |(key, value): (String, Option<aft_client::Value>)| match value {
            Some(value) => Entry {
                key,
                value: Some(value.bytes),
                timestamp_ns: value.timestamp,
                ..Entry::default()
            },
            None => Entry { key, ..Entry::default() },
        };
        let entries = keys.into_iter().zip(values).map(entry).collect();
        Ok(Response::new(v1::GetResponse { entries }))
    }

    async fn put(
        &self,
        request: Request<v1::PutRequest>,
    ) -> Result<Response<v1::PutResponse>, Status> {
        let (caller, v1::PutRequest { attempt, changes }) = opened(request)?;
        let attempt = self.0.attempt_here(&attempt).map_err(elsewhere)?;
        let mut asked = Vec::with_capacity(changes.len());
        for change in changes {
            caller.rights.check_write(&change.key).map_err(failed)?;
            asked.push(change_of(change)?);
        }
        let token = caller.client.put_for_token(attempt, asked).await.map_err(failed)?;
        let mut response = Response::new(v1::PutResponse {});
        if let Some(token) = token.and_then(|token| token.to_string().parse().ok()) {
            response.metadata_mut().insert(SESSION_TOKEN, token);
        }
        Ok(response)
    }

    type ScanStream = Pin<Box<dyn Stream<Item = Result<v1::ScanResponse, Status>> + Send>>;

    async fn scan(
        &self,
        request: Request<v1::ScanRequest>,
    ) -> Result<Response<Self::ScanStream>, Status> {
        let (caller, request) = opened(request)?;
        let attempt = self.0.attempt_here(&request.attempt).map_err(elsewhere)?.map(str::to_owned);
        caller.rights.check_scan(&request.prefix).map_err(failed)?;
        let pages = scan::pages(caller.client, attempt, request, self.0.keys_max).await;
        Ok(Response::new(Box::pin(pages.map_err(failed)?)))
    }

    async fn commit(
        &self,
        request: Request<v1::CommitRequest>,
    ) -> Result<Response<v1::CommitResponse>, Status> {
        let (caller, request) = opened(request)?;
        let attempt = self.attempt(&request.attempt)?;
        let isolation = aft_client::Isolation::try_from(request.isolation)
            .map_err(|_| invalid(format!("{} is no isolation level", request.isolation)))?;
        let committed = caller.client.commit(attempt, &request.nodes, isolation).await;
        let token = text(committed.map_err(failed)?);
        Ok(Response::new(v1::CommitResponse { token }))
    }

    async fn abort(
        &self,
        request: Request<v1::AbortRequest>,
    ) -> Result<Response<v1::OutcomeResponse>, Status> {
        let (caller, request) = opened(request)?;
        let attempt = self.attempt(&request.attempt)?;
        caller.client.abort(attempt).await.map(outcome).map_err(failed)
    }

    async fn outcome(
        &self,
        request: Request<v1::OutcomeRequest>,
    ) -> Result<Response<v1::OutcomeResponse>, Status> {
        let (caller, v1::OutcomeRequest { id, keep_open }) = opened(request)?;
        caller.outcome(&id, keep_open).await.map(outcome).map_err(failed)
    }

    async fn limits(
        &self,
        request: Request<v1::LimitsRequest>,
    ) -> Result<Response<v1::LimitsResponse>, Status> {
        let (caller, v1::LimitsRequest {}) = opened(request)?;
        let limits = caller.client.limits().await.map_err(failed)?;
        Ok(Response::new(v1::LimitsResponse {
            value_bytes_max: limits.value_bytes,
            message_bytes_max: limits.message_bytes,
            keys_max: limits.keys,
            // The levels have the same numbers in both protocols.
            isolation: i32::try_from(limits.isolation).unwrap_or_default(),
            scans: limits.scans,
            isolation_detail: limits.isolation_detail,
            version: limits.version,
            retry_window_ms: limits.retry_window_ms,
            ..v1::LimitsResponse::default()
        }))
    }
}

fn invalid(why: impl ToString) -> Status {
    failed(Error::new(ErrorCode::Invalid, why.to_string()))
}

fn change_of(change: v1::Change) -> Result<(String, Change), Status> {
    let v1::Change { key, value, ttl_ms, expires_ms, deletes, .. } = change;
    let change = match (deletes, ttl_ms, expires_ms) {
        (true, 0, 0) if value.is_empty() => Change::Delete,
        (true, ..) => {
            return Err(invalid(format!("the key {key:?} has a value or a lifetime, and deletes")));
        }
        (false, 0, 0) => Change::Value(value),
        (false, ttl_ms, 0) => Change::ValueFor(value, Duration::from_millis(ttl_ms)),
        (false, 0, expires_ms) => Change::ValueUntil(value, expires_ms),
        (false, ..) => return Err(invalid(format!("the key {key:?} has ttl_ms and expires_ms"))),
    };
    Ok((key, change))
}

fn text(token: Option<SessionToken>) -> String {
    token.map(|token| token.to_string()).unwrap_or_default()
}

fn outcome(outcome: Outcome) -> Response<v1::OutcomeResponse> {
    Response::new(match outcome {
        Outcome::Committed(token) => v1::OutcomeResponse { committed: true, token: text(token) },
        Outcome::Aborted => v1::OutcomeResponse::default(),
    })
}

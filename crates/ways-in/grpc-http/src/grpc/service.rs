//! The service `aft.v1.Aft`.

use std::pin::Pin;

use aft_api::v1::aft_server::Aft;
use aft_api::v1::step::Step;
use aft_api::v1::{self, Begin, Once, TransactRequest};
use bytes::Bytes;
use futures_util::Stream;
use prost::Message;
use tonic::{Request, Response, Status};

use super::{opened, place, scan, status, watch};
use crate::token;

/// Holds the most keys in one request.
pub(super) struct Service(pub(super) usize);

#[tonic::async_trait]
impl Aft for Service {
    async fn transact(
        &self,
        mut request: Request<TransactRequest>,
    ) -> Result<Response<v1::TransactResponse>, Status> {
        // `call::admit` has counted and decoded the message.
        let decoded = request.extensions_mut().remove();
        let (caller, message) = opened(request)?;
        let reply = caller.transact(decoded.unwrap_or(message), Message::encoded_len).await;
        reply.map(Response::new).map_err(status::with_reply)
    }

    async fn start(
        &self,
        request: Request<v1::StartRequest>,
    ) -> Result<Response<v1::StartResponse>, Status> {
        let (caller, v1::StartRequest { id, after }) = opened(request)?;
        let once = (!id.is_empty()).then(|| Once { id, ..Once::default() });
        let request =
            TransactRequest { once, after: token::parse_all(&after)?, ..Default::default() };
        let v1::TransactResponse { attempt, node, id, .. } =
            caller.start(Begin::default(), request).await?;
        Ok(Response::new(v1::StartResponse { attempt, node, id }))
    }

    async fn get(
        &self,
        request: Request<v1::GetRequest>,
    ) -> Result<Response<v1::GetResponse>, Status> {
        let (caller, v1::GetRequest { attempt, keys }) = opened(request)?;
        let get = Step::Get(v1::Get { keys, ..v1::Get::default() });
        let entries = caller.read(place(attempt).request([get])).await?.entries;
        Ok(Response::new(v1::GetResponse { entries }))
    }

    async fn put(
        &self,
        request: Request<v1::PutRequest>,
    ) -> Result<Response<v1::PutResponse>, Status> {
        let (caller, v1::PutRequest { attempt, changes }) = opened(request)?;
        let reply = caller.call(place(attempt).request([Step::Put(v1::Put { changes })])).await?;
        let mut response = Response::new(v1::PutResponse {});
        if let Some(token) = token::text(&reply.token).and_then(|token| token.parse().ok()) {
            response.metadata_mut().insert(token::HEADER, token);
        }
        Ok(response)
    }

    type ScanStream = Pin<Box<dyn Stream<Item = Result<v1::ScanResponse, Status>> + Send>>;

    async fn scan(
        &self,
        request: Request<v1::ScanRequest>,
    ) -> Result<Response<Self::ScanStream>, Status> {
        let (caller, request) = opened(request)?;
        Ok(Response::new(Box::pin(scan::pages(caller, request, self.0).await?)))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<v1::WatchResponse, Status>> + Send>>;

    async fn watch(
        &self,
        request: Request<v1::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (caller, request) = opened(request)?;
        Ok(Response::new(Box::pin(watch::states(caller, request).await?)))
    }

    async fn commit(
        &self,
        request: Request<v1::CommitRequest>,
    ) -> Result<Response<v1::CommitResponse>, Status> {
        let (caller, v1::CommitRequest { attempt, isolation, nodes }) = opened(request)?;
        let token = caller.commit(attempt, nodes, isolation).await?;
        Ok(Response::new(v1::CommitResponse { token: token::text(&token).unwrap_or_default() }))
    }

    async fn abort(
        &self,
        request: Request<v1::AbortRequest>,
    ) -> Result<Response<v1::OutcomeResponse>, Status> {
        let (caller, v1::AbortRequest { attempt }) = opened(request)?;
        Ok(outcome(caller.abort(attempt).await?))
    }

    async fn outcome(
        &self,
        request: Request<v1::OutcomeRequest>,
    ) -> Result<Response<v1::OutcomeResponse>, Status> {
        let (caller, v1::OutcomeRequest { id, keep_open }) = opened(request)?;
        Ok(outcome(caller.outcome(Once { id, ..Once::default() }, keep_open).await?))
    }

    async fn limits(
        &self,
        request: Request<v1::LimitsRequest>,
    ) -> Result<Response<v1::LimitsResponse>, Status> {
        let (caller, v1::LimitsRequest {}) = opened(request)?;
        Ok(Response::new(caller.limits().await?))
    }
}

fn outcome(commit: Option<Bytes>) -> Response<v1::OutcomeResponse> {
    let token = commit.as_deref().and_then(token::text).unwrap_or_default();
    Response::new(v1::OutcomeResponse { committed: commit.is_some(), token })
}

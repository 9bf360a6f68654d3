//! The service of the original AFT.

use std::sync::Arc;

use aft_client::{Change, Error, ErrorCode, Isolation, Outcome};
use tonic::{Request, Response, Status};

use super::proto::original::aft_key_request::KeyPair;
use super::proto::original::aft_server::Aft;
use super::proto::original::{AftKeyRequest, TransactionStatus, TransactionTag};
use super::status::{elsewhere, failed};
use super::{opened, start};
use crate::Shared;

pub(super) struct Service(pub(super) Arc<Shared>);

impl Service {
    /// The attempt id in a request. Requests of this service always belong to a transaction.
    fn attempt<'a>(&self, name: &'a str) -> Result<&'a str, Status> {
        let attempt = self.0.attempt_here(name).map_err(elsewhere)?;
        let missing = || Error::new(ErrorCode::Invalid, "the request names no transaction");
        attempt.ok_or_else(|| failed(missing()))
    }

    fn tag(&self, id: String, status: TransactionStatus) -> Response<TransactionTag> {
        let address = self.0.node.clone();
        Response::new(TransactionTag { id, status: status.into(), address })
    }
}

#[tonic::async_trait]
impl Aft for Service {
    async fn start_transaction(
        &self,
        request: Request<()>,
    ) -> Result<Response<TransactionTag>, Status> {
        let (caller, ()) = opened(request)?;
        let attempt = start(&self.0, &caller, None, &[]).await?.attempt;
        Ok(self.tag(attempt, TransactionStatus::Running))
    }

    async fn write(
        &self,
        request: Request<AftKeyRequest>,
    ) -> Result<Response<AftKeyRequest>, Status> {
        let (caller, AftKeyRequest { tid, pairs }) = opened(request)?;
        let attempt = self.attempt(&tid)?;
        let mut changes = Vec::with_capacity(pairs.len());
        let mut written = Vec::with_capacity(pairs.len());
        for KeyPair { key, value } in pairs {
            caller.rights.check_write(&key).map_err(failed)?;
            written.push(KeyPair { key: key.clone(), ..KeyPair::default() });
            changes.push((key, Change::Value(value)));
        }
        caller.client.put(Some(attempt), changes).await.map_err(failed)?;
        Ok(Response::new(AftKeyRequest { tid, pairs: written }))
    }

    async fn read(
        &self,
        request: Request<AftKeyRequest>,
    ) -> Result<Response<AftKeyRequest>, Status> {
        let (caller, AftKeyRequest { tid, pairs }) = opened(request)?;
        let attempt = self.attempt(&tid)?;
        let keys: Vec<&str> = pairs.iter().map(|pair| pair.key.as_str()).collect();
        for key in &keys {
            caller.rights.check_read(key).map_err(failed)?;
        }
        let values = caller.client.get(Some(attempt), &keys).await.map_err(failed)?;
        let mut found = Vec::with_capacity(pairs.len());
        for (KeyPair { key, .. }, value) in pairs.into_iter().zip(values) {
            let missing = || {
                failed(Error::new(ErrorCode::KeyNotFound, format!("the key {key:?} has no value")))
            };
            let value = value.ok_or_else(missing)?.bytes;
            found.push(KeyPair { key, value });
        }
        Ok(Response::new(AftKeyRequest { tid, pairs: found }))
    }

    async fn commit_transaction(
        &self,
        request: Request<TransactionTag>,
    ) -> Result<Response<TransactionTag>, Status> {
        let (caller, TransactionTag { id, .. }) = opened(request)?;
        let attempt = self.attempt(&id)?;
        let status = match caller.client.commit(attempt, &[], Isolation::ReadAtomic).await {
            Ok(_) => TransactionStatus::Committed,
            Err(error) if error.code.is_retryable() => TransactionStatus::Aborted,
            Err(error) => return Err(failed(error)),
        };
        Ok(self.tag(id, status))
    }

    async fn abort_transaction(
        &self,
        request: Request<TransactionTag>,
    ) -> Result<Response<TransactionTag>, Status> {
        let (caller, TransactionTag { id, .. }) = opened(request)?;
        let attempt = self.attempt(&id)?;
        let status = match caller.client.abort(attempt).await.map_err(failed)? {
            Outcome::Committed(_) => TransactionStatus::Committed,
            Outcome::Aborted => TransactionStatus::Aborted,
        };
        Ok(self.tag(id, status))
    }
}

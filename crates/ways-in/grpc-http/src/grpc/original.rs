//! The service of the original AFT. Its requests always belong to a transaction.

use aft_api::v1::step::Step;
use aft_api::v1::{Begin, Change, Entry, Get, Isolation, Put, State, TransactRequest};
use tonic::{Request, Response, Status};

use super::proto::original::aft_key_request::KeyPair;
use super::proto::original::aft_server::Aft;
use super::proto::original::{AftKeyRequest, TransactionStatus, TransactionTag};
use super::{opened, place};
use crate::error::Error;
use crate::single_steps::required;

/// The original's clients cannot retry, so their commits must meet no conflict.
const READ_ATOMIC: Option<i32> = Some(Isolation::ReadAtomic as i32);

/// Holds the address of the node.
pub(super) struct Service(pub(super) String);

impl Service {
    fn tag(&self, id: String, status: TransactionStatus) -> Response<TransactionTag> {
        Response::new(TransactionTag { id, status: status.into(), address: self.0.clone() })
    }
}

#[tonic::async_trait]
impl Aft for Service {
    async fn start_transaction(
        &self,
        request: Request<()>,
    ) -> Result<Response<TransactionTag>, Status> {
        let (caller, ()) = opened(request)?;
        let request = TransactRequest { isolation: READ_ATOMIC, ..TransactRequest::default() };
        let attempt = caller.start(Begin::default(), request).await?.attempt;
        Ok(self.tag(attempt, TransactionStatus::Running))
    }

    async fn write(
        &self,
        request: Request<AftKeyRequest>,
    ) -> Result<Response<AftKeyRequest>, Status> {
        let (caller, AftKeyRequest { tid, mut pairs }) = opened(request)?;
        // The reply has the keys without their values.
        let change = |KeyPair { key, value }: &mut KeyPair| Change {
            key: key.clone(),
            value: std::mem::take(value),
            ..Change::default()
        };
        let put = Step::Put(Put { changes: pairs.iter_mut().map(change).collect() });
        caller.call(place(required(tid.clone())?).request([put])).await?;
        Ok(Response::new(AftKeyRequest { tid, pairs }))
    }

    async fn read(
        &self,
        request: Request<AftKeyRequest>,
    ) -> Result<Response<AftKeyRequest>, Status> {
        let (caller, AftKeyRequest { tid, pairs }) = opened(request)?;
        let keys = pairs.into_iter().map(|pair| pair.key).collect();
        let get = Step::Get(Get { keys, ..Get::default() });
        let entries = caller.read(place(required(tid.clone())?).request([get])).await?.entries;
        let pair = |Entry { key, value, .. }| match value {
            Some(value) => Ok(KeyPair { key, value }),
            None => Err(Error::no_value(&key)),
        };
        let pairs = entries.into_iter().map(pair).collect::<Result<_, _>>()?;
        Ok(Response::new(AftKeyRequest { tid, pairs }))
    }

    async fn commit_transaction(
        &self,
        request: Request<TransactionTag>,
    ) -> Result<Response<TransactionTag>, Status> {
        let (caller, TransactionTag { id, .. }) = opened(request)?;
        let status = match caller.commit(id.clone(), Vec::new(), READ_ATOMIC).await {
            Ok(_) => TransactionStatus::Committed,
            Err(error)
                if error.code().is_retryable() && error.reply().state() != State::Running =>
            {
                TransactionStatus::Aborted
            }
            Err(error) => return Err(error.into()),
        };
        Ok(self.tag(id, status))
    }

    async fn abort_transaction(
        &self,
        request: Request<TransactionTag>,
    ) -> Result<Response<TransactionTag>, Status> {
        let (caller, TransactionTag { id, .. }) = opened(request)?;
        let status = match caller.abort(id.clone()).await? {
            Some(_) => TransactionStatus::Committed,
            None => TransactionStatus::Aborted,
        };
        Ok(self.tag(id, status))
    }
}

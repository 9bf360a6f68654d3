//! Anna. Its own client sends all writes at once, and one replica acknowledges each write.

use std::net::Ipv4Addr;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::try_join_all;

use aft_anna::client::{Acks, Client, ClientConfig, parse_routing};
use aft_wire::lattice::Lattice;

use super::{Direct, Store};
use crate::anna::Anna;
use crate::run::Run;
use crate::{BenchError, cannot};

pub(super) fn open(run: &Run, routing: Option<&str>) -> Result<Store, BenchError> {
    let anna = Anna::find(run, routing, Ipv4Addr::LOCALHOST.into())?;
    let routing =
        parse_routing(&anna.routing).map_err(cannot("read the routing tier's address"))?;
    let config = ClientConfig { ip: anna.ip, routing, ..ClientConfig::default() };
    let client = Client::open_for_command(config).map_err(cannot("open a client of Anna"))?;
    let args = anna.args();
    Ok(Store { direct: Arc::new(client), args, is_shared: true, _server: anna.server })
}

#[async_trait]
impl Direct for Client {
    async fn write(&self, values: Vec<(String, Bytes)>) -> Result<(), BenchError> {
        let puts = values.iter().map(|(name, value)| {
            let value = Lattice::Lww { timestamp: 1, value: value.clone() };
            self.put(name, value, Acks::Any)
        });
        try_join_all(puts).await.map(drop).map_err(cannot("write to Anna"))
    }

    async fn read(&self, name: &str) -> Result<Bytes, BenchError> {
        match self.get(name).await.map_err(cannot("read from Anna"))? {
            Some(Lattice::Lww { value, .. }) => Ok(value),
            _ => Err(BenchError::Failed(format!("{name} is missing in Anna"))),
        }
    }
}

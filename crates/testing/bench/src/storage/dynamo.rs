//! DynamoDB. Its own client sends all writes in one `BatchWriteItem`.

use std::collections::HashMap;
use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use aws_config::{BehaviorVersion, Region};
use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::config::Credentials;
use aws_sdk_dynamodb::primitives::Blob;
use aws_sdk_dynamodb::types::{
    AttributeDefinition, AttributeValue, BillingMode, KeySchemaElement, KeyType, PutRequest,
    ScalarAttributeType, TableStatus, WriteRequest,
};
use bytes::Bytes;

use super::{Direct, Store, free_port};
use crate::run::{Process, Run, new_name};
use crate::sidecar::StoreArgs;
use crate::{BenchError, cannot};

const NAME: &str = "name";
const VALUE: &str = "value";
const REGION: &str = "us-east-1";
const PAUSE: Duration = Duration::from_millis(50);
const READY_TRIES: usize = 600;

struct Table {
    client: Client,
    name: String,
}

pub(super) async fn open(run: &Run, endpoint: Option<&str>) -> Result<Store, BenchError> {
    let (url, server) = match endpoint {
        Some(url) => (url.to_owned(), None),
        None => start(run).map(|(url, server)| (url, Some(server)))?,
    };
    let region = std::env::var("AWS_REGION").unwrap_or_else(|_| REGION.to_owned());
    let mut config = aws_config::defaults(BehaviorVersion::latest())
        .http_client(aft_store_dynamodb_s3::dynamo::https_client())
        .endpoint_url(&url)
        .region(Region::new(region.clone()));
    let name = new_name();
    let options = [
        ("--dynamodb-endpoint", url.as_str()),
        ("--dynamodb-region", &region),
        ("--dynamodb-table", &name),
        // The benchmarks measure the paper's coordination-free protocol.
        ("--dynamodb-isolation", "false"),
        ("--create", "true"),
    ];
    let mut args = StoreArgs::new("dynamodb", &options);
    if server.is_some() {
        // The benchmark's own server accepts any credentials.
        config = config.credentials_provider(Credentials::new("test", "test", None, None, "bench"));
        args.env = vec![("AWS_ACCESS_KEY_ID", "test"), ("AWS_SECRET_ACCESS_KEY", "test")];
    }
    let table = Table { client: Client::new(&config.load().await), name: format!("{name}-direct") };
    table.create().await?;
    Ok(Store { direct: Arc::new(table), args, is_shared: true, _server: server })
}

/// Starts ministack, a server for tests.
fn start(run: &Run) -> Result<(String, Process), BenchError> {
    let port = free_port()?;
    let mut command = Command::new("ministack");
    command
        .env("BIND_HOST", "127.0.0.1")
        .env("GATEWAY_PORT", port.to_string())
        .env("SERVICES", "dynamodb")
        .env("LOG_LEVEL", "WARNING");
    let server = run.spawn("ministack", &mut command)?;
    for _ in 0..READY_TRIES {
        if TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_ok() {
            return Ok((format!("http://127.0.0.1:{port}"), server));
        }
        std::thread::sleep(PAUSE);
    }
    Err(server.failed("accepts no connection"))
}

impl Table {
    async fn create(&self) -> Result<(), BenchError> {
        let key = AttributeDefinition::builder()
            .attribute_name(NAME)
            .attribute_type(ScalarAttributeType::S)
            .build();
        let schema = KeySchemaElement::builder().attribute_name(NAME).key_type(KeyType::Hash);
        self.client
            .create_table()
            .table_name(&self.name)
            .billing_mode(BillingMode::PayPerRequest)
            .attribute_definitions(key.map_err(cannot("describe a table"))?)
            .key_schema(schema.build().map_err(cannot("describe a table"))?)
            .send()
            .await
            .map_err(cannot("create a table"))?;
        loop {
            let described = self.client.describe_table().table_name(&self.name).send().await;
            let table = described.map_err(cannot("look at a table"))?.table;
            if table.is_none_or(|table| table.table_status != Some(TableStatus::Creating)) {
                return Ok(());
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

#[async_trait]
impl Direct for Table {
    async fn write(&self, values: Vec<(String, Bytes)>) -> Result<(), BenchError> {
        let put = |(name, value): (String, Bytes)| {
            let put = PutRequest::builder()
                .item(NAME, AttributeValue::S(name))
                .item(VALUE, AttributeValue::B(Blob::new(value)));
            put.build().map(|put| WriteRequest::builder().put_request(put).build())
        };
        let puts: Result<Vec<_>, _> = values.into_iter().map(put).collect();
        let mut left = puts.map_err(cannot("describe an item"))?;
        while !left.is_empty() {
            let write = self.client.batch_write_item().request_items(&self.name, left).send().await;
            let unprocessed = write.map_err(cannot("write to DynamoDB"))?.unprocessed_items;
            left = unprocessed.and_then(|mut of| of.remove(&self.name)).unwrap_or_default();
        }
        Ok(())
    }

    async fn read(&self, name: &str) -> Result<Bytes, BenchError> {
        let key = HashMap::from([(NAME.to_owned(), AttributeValue::S(name.to_owned()))]);
        let get = self.client.get_item().table_name(&self.name).set_key(Some(key)).send().await;
        let item = get.map_err(cannot("read from DynamoDB"))?.item.unwrap_or_default();
        match item.get(VALUE) {
            Some(AttributeValue::B(value)) => Ok(Bytes::copy_from_slice(value.as_ref())),
            _ => Err(BenchError::Failed(format!("{name} is missing in DynamoDB"))),
        }
    }
}

//! Prepares the frequent statements of a session, unless a [pooler](super::poolers) is in between. There, the name of a prepared
//! statement may lead to the statement of another program.

use futures_util::future::join;
use parking_lot::Mutex;
use tokio_postgres::{Client, Error, Row, Statement};

use super::statements::Parameter;

/// The prepared statements of one session, each with its text.
pub(super) type Prepared = Mutex<Vec<(String, Statement)>>;

/// Sends frequent statements in a session.
#[derive(Clone, Copy)]
pub(super) struct Frequent<'a> {
    pub client: &'a Client,
    /// `None` if no statement may be prepared.
    pub prepared: Option<&'a Prepared>,
}

impl Frequent<'_> {
    /// Runs a statement in one round trip, also the first time.
    pub async fn query_typed(
        self,
        text: &str,
        parameters: &[Parameter<'_>],
    ) -> Result<Vec<Row>, Error> {
        let Self { client, prepared } = self;
        let Some(prepared) = prepared else { return client.query_typed(text, parameters).await };
        let known =
            prepared.lock().iter().find(|(known, _)| known == text).map(|(_, one)| one.clone());
        if let Some(statement) = known {
            let values: Vec<_> = parameters.iter().map(|(value, _)| *value).collect();
            let rows = client.query(&statement, &values).await;
            // A restore may have replaced a function by one that no longer fits the statement.
            return rows.inspect_err(|_| prepared.lock().retain(|(known, _)| known != text));
        }
        let types: Vec<_> = parameters.iter().map(|(_, kind)| kind.clone()).collect();
        let both = join(client.query_typed(text, parameters), client.prepare_typed(text, &types));
        let (rows, statement) = Box::pin(both).await;
        prepared.lock().extend(statement.map(|statement| (text.to_owned(), statement)));
        rows
    }
}

//! A write without a transaction of the client: the gateway runs a transaction for it.

use aft_client::{Begun, Change, Client, Error, ErrorCode, Isolation, Options, SessionToken};

use super::Site;
use super::conditions::Conditions;

/// How often a write runs again after other writes got in its way.
const TRIES_MAX: usize = 10;

/// Commits changes. The conditions are those of the first key.
///
/// If the transaction id has taken effect before, this returns the token of that commit and changes nothing.
pub(super) async fn commit(
    site: &Site,
    client: &Client,
    id: Option<String>,
    conditions: &Conditions,
    changes: Vec<(String, Change)>,
) -> Result<Option<SessionToken>, Error> {
    // No client learns an id that the node generates, so the transaction needs no owner. Such an id saves a look at the store.
    let client = &if id.is_none() { client.with_owner(None) } else { client.clone() };
    let mut options = Options { id, ..Options::default() };
    if !conditions.is_empty() {
        // A commit at this level fails if the version has changed since the check.
        options.isolation = Isolation::UpdateAtomic;
        site.check_isolation(client, options.isolation).await?;
    }
    let mut tries = 1;
    loop {
        match attempt(client, &options, conditions, &changes).await {
            Err(error) if is_in_the_way(&error) && tries < TRIES_MAX => tries += 1,
            // Another request with the same id has won.
            Err(error) if error.code == ErrorCode::AlreadyCommitted => {
                return Ok(error.session_token);
            }
            done => return done,
        }
    }
}

/// Whether other transactions made the attempt fail, so that the next one may succeed at once.
fn is_in_the_way(error: &Error) -> bool {
    matches!(error.code, ErrorCode::Conflict | ErrorCode::Aborted)
}

async fn attempt(
    client: &Client,
    options: &Options,
    conditions: &Conditions,
    changes: &[(String, Change)],
) -> Result<Option<SessionToken>, Error> {
    let transaction = match client.begin_or_find(options).await? {
        Begun::Running(transaction) => transaction,
        Begun::Committed(token) => return Ok(token),
    };
    if let (false, Some((key, _))) = (conditions.is_empty(), changes.first()) {
        let found = transaction.get_many(&[key.as_str()]).await?.pop().flatten();
        conditions.check_write(found.map(|value| value.timestamp))?;
    }
    transaction.change(changes.to_vec()).await?;
    transaction.commit().await
}

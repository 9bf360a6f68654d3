//! `aft locks`: lists locks, and releases one by force.

use std::process::ExitCode;

use aft_client::{Client, Error, LockStatus};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::connect::Common;
use super::queue::print_table;
use super::started::Access;
use super::{output, text};

/// The lock has no holder, or another one. `aft get` has the same status for a key without a value.
const EXIT_NOT_HELD: u8 = 3;

/// List locks, and release one by force.
///
/// Without a command, this is aft locks list.
#[derive(Args)]
#[command(mut_args(|option| option.global(true)))]
pub struct LocksArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    common: Common,
}

#[derive(Subcommand)]
enum Action {
    /// List the locks that have a holder or a waiter
    ///
    /// LEASE is the time after which the lock is free, unless its holder renews it.
    List {
        /// Show only this lock, also if it is free [default: all locks]
        name: Option<String>,
    },
    /// Take a lock away from its holder
    ///
    /// The holder's fenced transactions fail at once. The holder itself learns of it with its next renewal, so its other work can
    /// go on beside the next holder until then. If the lock has no such holder, the exit status is 3.
    Release {
        /// Name of the lock
        name: String,
        /// Release the lock only if its holder has this token [default: that of the present holder]
        #[arg(long, value_name = "TOKEN")]
        token: Option<u64>,
    },
}

pub fn run(args: &LocksArgs) -> ExitCode {
    let common = &args.common;
    let writes = matches!(args.action, Some(Action::Release { .. }));
    let access = if writes { Access::Write } else { Access::Read };
    common.run(access, async |client| {
        common.outlasting(|| client.limits()).await?;
        let locks = match &args.action {
            None | Some(Action::List { name: None }) => client.locks().await?,
            Some(Action::List { name: Some(name) }) => vec![client.lock_status(name).await?],
            Some(Action::Release { name, token }) => {
                return release(client, name, *token, common).await;
            }
        };
        let head = ["name", "token", "lease", "waiters"];
        match common.json {
            true => locks.iter().map(as_json).for_each(output::print_line),
            false => print_table(head, locks.iter().map(as_row), "no lock is in use"),
        }
        Ok(ExitCode::SUCCESS)
    })
}

async fn release(
    client: &Client,
    name: &str,
    wanted: Option<u64>,
    common: &Common,
) -> Result<ExitCode, Error> {
    let token = client.lock_status(name).await?.token;
    if token == 0 || wanted.is_some_and(|wanted| wanted != token) {
        let state = if token == 0 { "is free" } else { "has a holder with another token" };
        output::print_error(format_args!("the lock {name:?} {state}"));
        return Ok(EXIT_NOT_HELD.into());
    }
    client.release_by_force(name, token).await?;
    match common.json {
        true => output::print_line(json!({ "released": token.to_string() })),
        false => output::print_line(format_args!("released the holder with the token {token}")),
    }
    Ok(ExitCode::SUCCESS)
}

fn as_row(lock: &LockStatus) -> [String; 4] {
    let (token, lease) = match lock.token {
        0 => ("-".to_owned(), "free".to_owned()),
        token => (token.to_string(), text::millis(lock.lease_left_ms.into())),
    };
    [lock.name.clone(), token, lease, lock.waiters.to_string()]
}

/// The token is a string, because many languages round large numbers.
fn as_json(lock: &LockStatus) -> Value {
    let token = (lock.token != 0).then(|| lock.token.to_string());
    json!({ "name": lock.name, "token": token, "lease_left_ms": lock.lease_left_ms, "waiters": lock.waiters })
}

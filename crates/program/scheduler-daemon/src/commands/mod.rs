//! The commands of the adapter's client and of operators, without I/O. `commands.proto` describes them.
//!
//! A command gets its reply within about a second, so that its sender can tell a slow command from a dead scheduler.
//! `tickets` follows the commands that change the store, `conditions` those that wait for a state of the scheduler, and
//! `questions` answers the others.

mod conditions;
mod decoding;
pub(crate) mod questions;
mod tickets;

use std::time::Duration;

use aft_calls::{CommandReply, CommandState};

pub(crate) use conditions::{Condition, Conditions, takes_calls};
pub(crate) use decoding::{command_in_registration, decode_command, request_of_put, ticket_of};
pub(crate) use tickets::{Ticket, Tickets, Work};

/// For how long a command waits for its end before it gets the reply that it is pending.
const HELD_MAX: Duration = Duration::from_secs(1);

fn reply(state: CommandState, text: String) -> CommandReply {
    CommandReply { state: state.into(), text, ..CommandReply::default() }
}

fn done() -> CommandReply {
    reply(CommandState::Done, String::new())
}

fn pending(what: String) -> CommandReply {
    reply(CommandState::Pending, what)
}

pub(crate) fn failed(why: impl ToString) -> CommandReply {
    reply(CommandState::Failed, why.to_string())
}

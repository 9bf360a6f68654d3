//! The commands of our client and of operators, without I/O. `commands.proto` describes them.
//!
//! A command gets its reply within about a second, so that its sender can tell a slow command from a dead scheduler.
//! `tickets` follows the commands that become requests, and keeps their replies on a `shelf`. `work` has the kinds of these
//! requests. `conditions` holds the commands that wait for a state of the scheduler, and `questions` answers the others.

mod conditions;
mod decoding;
pub(crate) mod questions;
mod shelf;
mod tickets;
mod work;

use std::time::Duration;

use aft_calls::{CommandReply, CommandState, Fault, FaultKind};

pub(crate) use conditions::{Condition, Conditions, takes_calls};
pub(crate) use decoding::{Order, command_in_registration, decode_order};
pub(crate) use tickets::{Ticket, Tickets};
pub(crate) use work::Work;

/// For how long a command waits for its end before it gets the reply that it is pending.
const HELD_MAX: Duration = Duration::from_secs(1);

fn reply(state: CommandState, text: String) -> CommandReply {
    let fault = (state == CommandState::Failed).then(Fault::default);
    CommandReply { state: state.into(), text, fault, ..CommandReply::default() }
}

pub(crate) fn done() -> CommandReply {
    reply(CommandState::Done, String::new())
}

fn pending(what: String) -> CommandReply {
    reply(CommandState::Pending, what)
}

pub(crate) fn failed(why: impl ToString) -> CommandReply {
    reply(CommandState::Failed, why.to_string())
}

pub(crate) fn failed_as(kind: FaultKind, why: impl ToString) -> CommandReply {
    failed_with(fault(kind, why.to_string()))
}

/// The command has had no effect, and may succeed later or at another scheduler.
pub(crate) fn unavailable(why: &str) -> CommandReply {
    failed_as(FaultKind::Unavailable, why)
}

/// The words of a failure are in the reply, where the commands of operators have them, too.
fn failed_with(mut fault: Fault) -> CommandReply {
    let text = std::mem::take(&mut fault.text);
    CommandReply { fault: Some(fault), ..reply(CommandState::Failed, text) }
}

fn fault(kind: FaultKind, text: String) -> Fault {
    Fault { kind: kind.into(), text, ..Fault::default() }
}

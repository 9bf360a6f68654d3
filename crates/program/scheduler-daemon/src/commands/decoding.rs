//! Decodes commands, and checks their limits first.

use std::time::Duration;

use aft_calls::command::Command as Kind;
use aft_calls::{Command, DagCall, RELEASE_BYTES_MAX, Write};
use aft_core::key::KEY_BYTES_MAX;
use aft_door::fields::{FLAT, Nested};
use aft_scheduler::Request;
use bytes::Bytes;
use prost::Message;

use super::Ticket;
use super::conditions::NAMES_BYTES_MAX;
use crate::cloudburst::{
    DAG, DAG_CALL, DAG_FIELDS_MAX, FUNCTION_CALL, check_continuations, unreserved,
};
use crate::decoding::{BadMessage, FIELDS_MAX, MESSAGE_BYTES_MAX, check_size, decode};

/// For how long the scheduler waits for a future. Its reply then comes before the ticket's wait is over.
const FUTURE_PATIENCE: Duration = Duration::from_millis(900);

const DEPLOYED_DAG: Nested = Nested(&[(1, DAG)]);
const RELEASE: Nested = Nested(&[(2, DEPLOYED_DAG)]);
const WRITE: Nested = Nested(&[(2, FLAT), (3, FLAT)]);
const COMMAND: Nested = Nested(&[
    (2, RELEASE),
    (3, FLAT),
    (8, FLAT),
    (13, DAG_CALL),
    (14, DAG_CALL),
    (15, FUNCTION_CALL),
    (17, FLAT),
    (19, WRITE),
    (21, DAG),
]);

/// What a [`Command`] asks for.
// Each value is used at once, so a box would only add an allocation.
#[allow(clippy::large_enum_variant)]
#[derive(Debug)]
pub(crate) enum Order {
    Request(Ticket, Request),
    Follow(Ticket),
    Ping,
    Calls(String),
    Versions(String),
    Wait(Vec<String>),
    Drain(String),
    Finish,
}

/// A `Registration` whose command is not decoded yet.
#[derive(Message)]
struct RegistrationHead {
    #[prost(bytes = "bytes", optional, tag = "2000")]
    command: Option<Bytes>,
}

/// A [`Command`] whose release and DAG are not decoded yet.
#[derive(Message)]
struct CommandHead {
    #[prost(bytes = "bytes", tag = "2")]
    deploy: Bytes,
    #[prost(bytes = "bytes", optional, tag = "21")]
    register_dag: Option<Bytes>,
}

/// The command in a message on the port for registrations. `None` for the message of Cloudburst's own client.
pub(crate) fn command_in_registration(message: &Bytes) -> Option<Bytes> {
    decode::<RegistrationHead>(message.clone(), &FLAT, FIELDS_MAX).ok()?.command
}

fn decode_command(message: Bytes) -> Result<Command, BadMessage> {
    let head: CommandHead = decode(message.clone(), &FLAT, FIELDS_MAX)?;
    check_size("the release", head.deploy.len(), RELEASE_BYTES_MAX)?;
    check_size("the message", message.len(), MESSAGE_BYTES_MAX)?;
    decode(message, &COMMAND, if head.register_dag.is_some() { DAG_FIELDS_MAX } else { FIELDS_MAX })
}

fn ticket_of(bytes: &[u8]) -> Result<Ticket, BadMessage> {
    bytes.try_into().map_err(|_| BadMessage::undecodable("a ticket must have 16 bytes"))
}

pub(crate) fn decode_order(message: Bytes) -> Result<Order, BadMessage> {
    let Command { ticket, command } = decode_command(message)?;
    let request = match command.ok_or(BadMessage::UnknownCommand)? {
        Kind::Follow(_) => return ticket_of(&ticket).map(Order::Follow),
        Kind::Ping(_) => return Ok(Order::Ping),
        Kind::Calls(name) => return Ok(Order::Calls(name)),
        Kind::Versions(application) => return Ok(Order::Versions(application)),
        Kind::Wait(executors) => return Ok(Order::Wait(executors.names)),
        Kind::Drain(ip) => return Ok(Order::Drain(ip)),
        Kind::Finish(_) => return Ok(Order::Finish),
        Kind::Deploy(release) => Request::Deploy(release),
        Kind::Rollback(rollback) => Request::Rollback(rollback),
        Kind::Cancel(name) => Request::Cancel(checked_name(name)?),
        Kind::Invoke(call) => Request::Invoke(checked_call(call)?),
        Kind::CallDag(call) => Request::CallDag(checked_call(call)?),
        Kind::CallFunction(call) => Request::CallFunction(call),
        Kind::Future(id) => Request::Await { future: checked_name(id)?, patience: FUTURE_PATIENCE },
        Kind::Read(keys) => check_keys(&keys.names).map(|()| Request::Read(keys.names))?,
        Kind::NewId(_) => Request::NewId,
        Kind::Write(write) => request_of_write(write)?,
        Kind::Register(function) => Request::Register(function),
        Kind::RegisterDag(dag) => Request::RegisterDag(dag),
        Kind::DeleteDag(name) => Request::DeleteDag(checked_name(name)?),
        Kind::List(prefix) => Request::List(checked_name(prefix)?),
    };
    Ok(Order::Request(ticket_of(&ticket)?, unreserved(request)?))
}

/// A name stays in memory until its reply, and no limit of the scheduler counts it.
fn checked_name(name: String) -> Result<String, BadMessage> {
    check_size("the name", name.len(), NAMES_BYTES_MAX).map(|()| name)
}

fn checked_call(call: DagCall) -> Result<DagCall, BadMessage> {
    check_continuations(call.continuation.clone())?;
    // The reply has the result. Cloudburst's own connection names its address in each call that it builds.
    Ok(DagCall { response_address: String::new(), ..call })
}

fn request_of_write(Write { id, changes, merges }: Write) -> Result<Request, BadMessage> {
    check_keys(changes.iter().map(|change| &change.key))?;
    check_keys(merges.iter().map(|merge| &merge.key))?;
    Ok(Request::Write { id: checked_name(id)?, changes, merges })
}

fn check_keys<'a>(keys: impl IntoIterator<Item = &'a String>) -> Result<(), BadMessage> {
    keys.into_iter().try_for_each(|key| check_size("the key", key.len(), KEY_BYTES_MAX))
}

#[cfg(test)]
mod tests {
    use aft_calls::command::Command::Deploy;
    use aft_calls::{Arguments, DeployedDag, Function, Registration, Release, Value};
    use fastrand::Rng;

    use super::*;
    use crate::damage::damaged;

    fn deploying(release: Release) -> Command {
        Command { ticket: vec![7; 16].into(), command: Some(Deploy(release)) }
    }

    #[test]
    fn a_command_is_told_from_a_function() {
        let command = deploying(Release::default());
        let wrapped = Registration { command: Some(command.clone()) }.encode_to_vec();
        let found = command_in_registration(&wrapped.into()).unwrap();
        assert_eq!(decode_command(found).unwrap(), command);
        let function = Function { name: "sell".to_owned(), body: "code".into() };
        assert_eq!(command_in_registration(&function.encode_to_vec().into()), None);
    }

    #[test]
    fn a_release_is_measured_before_it_is_decoded() {
        let decoded = |release| decode_command(deploying(release).encode_to_vec().into());
        let large = Release { source: vec![0; RELEASE_BYTES_MAX].into(), ..Release::default() };
        assert!(matches!(decoded(large), Err(BadMessage::TooLarge { what: "the release", .. })));
        let many = Release { dags: vec![DeployedDag::default(); FIELDS_MAX], ..Release::default() };
        assert!(matches!(decoded(many), Err(BadMessage::TooMany { .. })));
    }

    #[test]
    fn the_arguments_of_a_call_are_counted_before_they_are_decoded() {
        let arguments = Arguments { values: vec![Value::default(); FIELDS_MAX] };
        let call = DagCall { arguments: [(String::new(), arguments)].into(), ..DagCall::default() };
        for kind in [Kind::Invoke, Kind::CallDag] {
            let command = Command { ticket: vec![7; 16].into(), command: Some(kind(call.clone())) };
            let refused = decode_order(command.encode_to_vec().into());
            assert!(matches!(refused, Err(BadMessage::TooMany { .. })));
        }
    }

    #[test]
    fn any_bytes_are_a_command_or_get_a_refusal() {
        let release = Release { dags: vec![DeployedDag::default()], ..Release::default() };
        let sample = deploying(release).encode_to_vec();
        let mut random = Rng::with_seed(1);
        let refused = (0..5_000).filter(|_| decode_order(damaged(&mut random, &sample)).is_err());
        assert!((1..5_000).contains(&refused.count()));
    }
}

//! Decodes commands, and checks their limits first.

use aft_api::v1::Merge;
use aft_calls::{Command, Put, RELEASE_BYTES_MAX};
use aft_core::key::KEY_BYTES_MAX;
use aft_door::fields::{FLAT, Nested};
use aft_scheduler::Request;
use bytes::Bytes;
use prost::Message;

use super::Ticket;
use crate::cloudburst::DAG;
use crate::decoding::{BadMessage, FIELDS_MAX, MESSAGE_BYTES_MAX, check_size, decode};

const DEPLOYED_DAG: Nested = Nested(&[(1, DAG)]);
const RELEASE: Nested = Nested(&[(2, DEPLOYED_DAG)]);
const COMMAND: Nested = Nested(&[(2, RELEASE), (3, FLAT), (8, FLAT), (11, FLAT)]);

/// A `Registration` whose command is not decoded yet.
#[derive(Message)]
struct RegistrationHead {
    #[prost(bytes = "bytes", optional, tag = "2000")]
    command: Option<Bytes>,
}

/// A [`Command`] whose release is not decoded yet.
#[derive(Message)]
struct CommandHead {
    #[prost(bytes = "bytes", tag = "2")]
    deploy: Bytes,
}

/// The command in a message on the port for registrations. `None` for the message of Cloudburst's own client.
pub(crate) fn command_in_registration(message: &Bytes) -> Option<Bytes> {
    decode::<RegistrationHead>(message.clone(), &FLAT, FIELDS_MAX).ok()?.command
}

pub(crate) fn decode_command(message: Bytes) -> Result<Command, BadMessage> {
    let head: CommandHead = decode(message.clone(), &FLAT, FIELDS_MAX)?;
    check_size("the release", head.deploy.len(), RELEASE_BYTES_MAX)?;
    check_size("the message", message.len(), MESSAGE_BYTES_MAX)?;
    decode(message, &COMMAND, FIELDS_MAX)
}

pub(crate) fn ticket_of(bytes: &[u8]) -> Result<Ticket, BadMessage> {
    bytes.try_into().map_err(|_| BadMessage::undecodable("a ticket must have 16 bytes"))
}

pub(crate) fn request_of_put(put: Put) -> Result<Request, BadMessage> {
    let Put { key, value, members } = put;
    check_size("the key", key.len(), KEY_BYTES_MAX)?;
    match value {
        None => Ok(Request::Merge(Merge { key, members, ..Merge::default() })),
        Some(value) if members.is_empty() => Ok(Request::Put { key, value }),
        Some(_) => Err(BadMessage::undecodable("a put has both a value and members")),
    }
}

#[cfg(test)]
mod tests {
    use aft_calls::command::Command::Deploy;
    use aft_calls::{DeployedDag, Function, Registration, Release};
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
    fn any_bytes_are_a_command_or_get_a_refusal() {
        let release = Release { dags: vec![DeployedDag::default()], ..Release::default() };
        let sample = deploying(release).encode_to_vec();
        let mut random = Rng::with_seed(1);
        let refused = (0..5_000).filter(|_| decode_command(damaged(&mut random, &sample)).is_err());
        assert!((1..5_000).contains(&refused.count()));
    }
}

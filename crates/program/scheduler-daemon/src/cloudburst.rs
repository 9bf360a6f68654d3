//! Translates between the messages on Cloudburst's ports and the scheduler's requests and replies.

use aft_calls::{CloudburstError, Continuation, DagCall, GenericResponse};
use aft_door::fields::{FLAT, Nested};
use aft_scheduler::{Reply, Request};
use bytes::Bytes;
use prost::Message;

use crate::decoding::{
    BadMessage, FIELDS_MAX, MESSAGE_BYTES_MAX, check_size, decode, response_endpoint,
};

/// A DAG stays in memory. This is enough for the most functions that it may have, with several connections each.
pub(crate) const DAG_FIELDS_MAX: usize = 200_000;

/// The client of release 0.9.0 sends its deployments and puts as functions with such names.
const RESERVED_PREFIX: &str = "_aft.";

const ARGUMENTS: Nested = Nested(&[(1, FLAT)]);
pub(crate) const FUNCTION_CALL: Nested = Nested(&[(3, ARGUMENTS)]);
const ARGUMENTS_OF_FUNCTION: Nested = Nested(&[(2, ARGUMENTS)]);
pub(crate) const DAG_CALL: Nested = Nested(&[(2, ARGUMENTS_OF_FUNCTION)]);
pub(crate) const DAG: Nested = Nested(&[(2, FLAT), (3, FLAT)]);

/// What the messages on one of Cloudburst's ports ask for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Register,
    CallFunction,
    List,
    RegisterDag,
    CallDag,
    DeleteDag,
}

impl Operation {
    pub(crate) fn is_call(self) -> bool {
        matches!(self, Self::CallFunction | Self::CallDag)
    }

    pub(crate) fn request(self, message: Bytes) -> Result<Request, BadMessage> {
        check_size("the message", message.len(), MESSAGE_BYTES_MAX)?;
        unreserved(self.decode(message)?)
    }

    fn decode(self, message: Bytes) -> Result<Request, BadMessage> {
        match self {
            Self::Register => decode(message, &FLAT, FIELDS_MAX).map(Request::Register),
            Self::CallFunction => {
                decode(message, &FUNCTION_CALL, FIELDS_MAX).map(Request::CallFunction)
            }
            Self::List => text(&message).map(Request::List),
            Self::RegisterDag => decode(message, &DAG, DAG_FIELDS_MAX).map(Request::RegisterDag),
            Self::CallDag => dag_call(message).map(Request::CallDag),
            Self::DeleteDag => text(&message).map(Request::DeleteDag),
        }
    }

    /// The reply to a message that is no request. A client that has asked for a list reads it as an empty one.
    pub(crate) fn refusal(self, why: &BadMessage) -> Vec<u8> {
        // Cloudburst's client takes any id in the reply to a single call for a future, and would wait for it.
        let response_id = if self == Self::CallFunction { String::new() } else { why.to_string() };
        let error = CloudburstError::Execution.into();
        GenericResponse { success: false, response_id, error }.encode_to_vec()
    }
}

pub(crate) fn unreserved(request: Request) -> Result<Request, BadMessage> {
    let name = match &request {
        Request::Register(function) => &function.name,
        Request::CallFunction(call) => &call.name,
        Request::RegisterDag(dag) => &dag.name,
        Request::CallDag(call) | Request::Invoke(call) => &call.name,
        _ => return Ok(request),
    };
    if name.starts_with(RESERVED_PREFIX) { Err(BadMessage::ReservedName) } else { Ok(request) }
}

fn text(message: &[u8]) -> Result<String, BadMessage> {
    str::from_utf8(message).map(str::to_owned).map_err(BadMessage::undecodable)
}

fn dag_call(message: Bytes) -> Result<DagCall, BadMessage> {
    let mut call: DagCall = decode(message, &DAG_CALL, FIELDS_MAX)?;
    check_continuations(call.continuation.clone())?;
    // A call whose result cannot be delivered must not take effect.
    if !call.response_address.is_empty() {
        call.response_address = response_endpoint(&call.response_address)?;
    }
    Ok(call)
}

/// The scheduler decodes the calls of a chain one at a time, so each may have as many fields as the first.
pub(crate) fn check_continuations(mut next: Option<Bytes>) -> Result<(), BadMessage> {
    // A shorter one cannot have too many fields.
    while let Some(encoded) = next.filter(|encoded| encoded.len() > FIELDS_MAX) {
        let Continuation { call, .. } = decode(encoded, &FLAT, FIELDS_MAX)?;
        next = decode::<DagCall>(call, &DAG_CALL, FIELDS_MAX)?.continuation;
    }
    Ok(())
}

pub(crate) fn encode(reply: &Reply) -> Vec<u8> {
    match reply {
        Reply::Generic(response) => response.encode_to_vec(),
        Reply::Names(names) => names.encode_to_vec(),
        // Only gets, puts and commands have other replies. The client reads an empty message as a failure.
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use aft_calls::{Arguments, Connection, Dag, Function, FunctionCall, Value};
    use fastrand::Rng;

    use super::*;
    use crate::damage::damaged;

    fn call_with(values: Vec<Value>, response_address: &str) -> Bytes {
        let call = DagCall {
            name: "dag".to_owned(),
            arguments: [("first".to_owned(), Arguments { values })].into(),
            response_address: response_address.to_owned(),
            ..DagCall::default()
        };
        call.encode_to_vec().into()
    }

    #[test]
    fn a_large_argument_is_not_copied() {
        let large = Value { body: vec![7; 2 << 20].into(), encoding: 0 };
        let message = call_with(vec![large], "");
        let call = dag_call(message.clone()).unwrap();
        let body = &call.arguments["first"].values[0].body;
        assert!(message.as_ptr_range().contains(&body.as_ptr()));
    }

    #[test]
    fn empty_arguments_are_counted_before_they_are_decoded() {
        let with_values = |count| dag_call(call_with(vec![Value::default(); count], ""));
        assert!(with_values(FIELDS_MAX - 10).is_ok());
        assert!(matches!(with_values(FIELDS_MAX), Err(BadMessage::TooMany { .. })));
    }

    #[test]
    fn the_arguments_of_continuations_are_counted() {
        let mut call = call_with(vec![Value::default(); FIELDS_MAX], "");
        for _ in 0..3 {
            let continuation = Continuation { name: "next".to_owned(), call };
            let continuation = Some(continuation.encode_to_vec().into());
            call = DagCall { continuation, ..DagCall::default() }.encode_to_vec().into();
        }
        assert!(matches!(dag_call(call), Err(BadMessage::TooMany { .. })));
    }

    #[test]
    fn a_message_above_the_limit_is_refused() {
        let refused = Operation::Register.request(vec![0; MESSAGE_BYTES_MAX + 1].into());
        assert!(matches!(refused, Err(BadMessage::TooLarge { .. })));
    }

    #[test]
    fn the_client_of_an_earlier_adapter_is_told_to_upgrade() {
        let function = Function { name: "_aft.deploy".to_owned(), body: "code".into() };
        let why = Operation::Register.request(function.encode_to_vec().into()).unwrap_err();
        assert!(why.to_string().contains("install aft_cloudburst"), "{why}");
    }

    #[test]
    fn a_direct_call_needs_a_tcp_address() {
        let address_of =
            |address| dag_call(call_with(Vec::new(), address)).map(|call| call.response_address);
        assert_eq!(address_of("tcp://localhost:9000").unwrap(), "tcp://127.0.0.1:9000");
        assert_eq!(address_of("tcp://client-7.shop:9000").unwrap(), "tcp://client-7.shop:9000");
        for address in [
            "tcp://client",
            "tcp://client:0",
            "tcp://10.0.7:9000",
            "tcp://a;b:1",
            "ipc:///tmp/socket",
            "tcp://127.0.0.1:9000\0",
        ] {
            assert_eq!(address_of(address), Err(BadMessage::Address(address.to_owned())));
        }
    }

    #[test]
    fn any_bytes_are_a_request_or_get_a_refusal_without_a_future() {
        let name = || "name".to_owned();
        let values = vec![Value { body: "value".into(), encoding: 2 }];
        let function = Function { name: name(), body: "code".into() };
        let arguments = Some(Arguments { values: values.clone() });
        let single = FunctionCall { name: name(), arguments, ..FunctionCall::default() };
        let connections = vec![Connection { source: name(), sink: name() }];
        let dag = Dag { name: name(), connections, ..Dag::default() };
        let samples = [
            (Operation::Register, function.encode_to_vec()),
            (Operation::CallFunction, single.encode_to_vec()),
            (Operation::List, name().into_bytes()),
            (Operation::RegisterDag, dag.encode_to_vec()),
            (Operation::CallDag, call_with(values, "tcp://127.0.0.1:9000").to_vec()),
            (Operation::DeleteDag, name().into_bytes()),
        ];
        let mut random = Rng::with_seed(1);
        for (operation, sample) in samples {
            assert!(operation.request(sample.clone().into()).is_ok(), "{operation:?}");
            for _ in 0..5_000 {
                let Err(why) = operation.request(damaged(&mut random, &sample)) else { continue };
                let refusal = GenericResponse::decode(operation.refusal(&why).as_slice()).unwrap();
                assert!(!refusal.success);
                assert_eq!(refusal.response_id.is_empty(), operation == Operation::CallFunction);
            }
        }
    }
}

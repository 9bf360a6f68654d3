//! Errors as the status of a call.

use std::collections::HashMap;
use std::time::Duration;

use aft_client::grpc::{ERROR_DOMAIN, ERROR_ID, ERROR_SESSION_TOKEN};
use aft_client::{Error, ErrorCode, SessionToken};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

use crate::attempt::OtherNode;

/// The status of a failed call.
pub(super) fn failed(error: Error) -> Status {
    with(error, HashMap::new())
}

/// The status if the transaction runs on another node. The details have the address of that node.
pub(super) fn elsewhere(other: OtherNode) -> Status {
    with(Error::from(&other), HashMap::from([("node".to_owned(), other.0)]))
}

/// The status of a start whose work has taken effect under this id.
pub(super) fn already_committed(id: String, token: Option<SessionToken>) -> Status {
    with(Error::already_committed(token), HashMap::from([(ERROR_ID.to_owned(), id)]))
}

fn with(error: Error, mut metadata: HashMap<String, String>) -> Status {
    let code = error.code;
    metadata.insert("advice".to_owned(), code.advice().to_owned());
    let token =
        error.session_token.map(|token| (ERROR_SESSION_TOKEN.to_owned(), token.to_string()));
    metadata.extend(token);
    let mut details = ErrorDetails::with_error_info(code.name(), ERROR_DOMAIN, metadata);
    if let Some(delay) = code.retry_delay() {
        details.set_retry_info(Some(delay));
    }
    Status::with_error_details(Code::from_i32(code.grpc_status()), error.detail, details)
}

/// The status after the client's deadline.
pub(super) fn late(deadline: Duration) -> Status {
    let detail = format!("the sidecar had no reply within the client's deadline of {deadline:?}");
    failed(Error::new(ErrorCode::DeadlineExceeded, detail))
}

//! Errors as the status of a call.

use std::collections::HashMap;
use std::time::Duration;

use aft_api::v1::Failure;
use prost::Message;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

use crate::error::Error;
use crate::token;

/// The `domain` in the google.rpc.ErrorInfo of a sidecar.
const DOMAIN: &str = "aft";
/// The trailer with the whole reply to a failed `Transact`.
const RESPONSE: &str = "aft-response-bin";

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        // These methods do not count tries, so their pause cannot grow from a short one.
        status(&error, error.code().retry_delay())
    }
}

/// The status of a failed `Transact`.
pub(super) fn with_reply(error: Error) -> Status {
    let advised = error.failure().retry.map(|retry| Duration::from_millis(retry.pause_ms.into()));
    let mut status = status(&error, advised.or(error.code().retry_delay()));
    let reply = MetadataValue::from_bytes(&error.to_reply().encode_to_vec());
    status.metadata_mut().insert_bin(RESPONSE, reply);
    status
}

/// `pause` is the time before the next try, if that may succeed.
fn status(error: &Error, pause: Option<Duration>) -> Status {
    let code = error.code();
    let Failure { reason, detail, key, node, culprit, .. } = error.failure();
    let pause = pause.filter(|_| !aft_api::FAULTS_OF_PROGRAM.contains(&reason.as_str()));
    let metadata = [
        ("advice", code.advice_for(reason).to_owned()),
        ("reason", reason.clone()),
        ("key", key.clone()),
        ("node", node.clone()),
        ("id", error.reply().id.clone()),
        ("session_token", token::text(&error.reply().token).unwrap_or_default()),
    ];
    let metadata = metadata.into_iter().filter(|(_, text)| !text.is_empty());
    let mut metadata: HashMap<_, _> = metadata.map(|(name, text)| (name.into(), text)).collect();
    // Also without a name, a culprit says that the tokens cannot commit.
    metadata.extend(culprit.as_ref().map(|culprit| ("culprit".to_owned(), culprit.name.clone())));
    let mut details = ErrorDetails::with_error_info(code.name(), DOMAIN, metadata);
    if pause.is_some() {
        details.set_retry_info(pause);
    }
    Status::with_error_details(Code::from_i32(code.grpc_status()), detail, details)
}

//! Decides what a response says about a request, and which responses are trusted.
//!
//! Proxies, load balancers and other servers send responses, too: an error of their own after DynamoDB has done the
//! work, an empty body, or a response for another table. So the store trusts only responses that DynamoDB documents.

use aws_sdk_dynamodb::error::ProvideErrorMetadata;
use aws_sdk_dynamodb::types::ConsumedCapacity;

/// Meaning of an error response for the one try that it answers. The error says nothing about earlier tries of the
/// same request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ErrorClass {
    /// Not done: the condition of the write does not hold.
    ConditionFailed,
    /// Not done: DynamoDB limits the load. A later try may succeed.
    Throttled,
    /// Not done, for a reason that passes. A later try may succeed.
    Transient,
    /// Not done: a permission or a valid credential is missing. An operator has to fix this first.
    AccessDenied,
    /// Not done: DynamoDB never accepts this request.
    Permanent,
    /// Unknown: the request may have been done.
    Indeterminate,
}

impl ErrorClass {
    /// Classifies an error response. DynamoDB rejects requests with status 400 and a documented code. After any other
    /// status or code, the request may have been done.
    pub fn of(status: u16, code: Option<&str>) -> Self {
        match code {
            Some(code) if status == 400 => Self::of_code(code),
            _ => Self::Indeterminate,
        }
    }

    /// Like [`of`](Self::of), but also reads the message. Only the message tells a wrong signature from one with a wrong time. A
    /// request that has waited in a frozen process has such a signature, and the next try gets a new one.
    pub fn of_error(status: u16, error: &impl ProvideErrorMetadata) -> Self {
        let message = error.message().unwrap_or_default();
        let has_wrong_time = ["Signature expired", "Signature not yet current"]
            .iter()
            .any(|text| message.contains(text));
        match Self::of(status, error.code()) {
            Self::AccessDenied if has_wrong_time => Self::Transient,
            class => class,
        }
    }

    fn of_code(code: &str) -> Self {
        match code {
            "ConditionalCheckFailedException" => Self::ConditionFailed,
            "ProvisionedThroughputExceededException"
            | "ThrottlingException"
            | "RequestLimitExceeded" => Self::Throttled,
            // Another request changes the item at the moment, credentials are being renewed, the request is too old, or the table is new.
            "TransactionConflictException"
            | "ReplicatedWriteConflictException"
            | "ExpiredTokenException"
            | "RequestExpired"
            | "ResourceNotFoundException" => Self::Transient,
            "AccessDeniedException"
            | "UnrecognizedClientException"
            | "InvalidSignatureException"
            | "IncompleteSignature"
            | "IncompleteSignatureException"
            | "MissingAuthenticationToken"
            | "MissingAuthenticationTokenException" => Self::AccessDenied,
            "ValidationException" | "ItemCollectionSizeLimitExceededException" => Self::Permanent,
            _ => Self::Indeterminate,
        }
    }
}

/// Whether an error says that the credentials are not valid, so that others may help.
pub(super) fn refuses_credentials(code: Option<&str>) -> bool {
    matches!(
        code,
        Some("ExpiredTokenException" | "UnrecognizedClientException" | "InvalidSignatureException")
    )
}

/// Checks that a response is about `table`. Each request asks for its cost, so a response of DynamoDB names the
/// table.
pub(super) fn is_about(table: &str, cost: Option<&ConsumedCapacity>) -> Result<(), String> {
    match cost {
        Some(cost) if names(cost, table) => Ok(()),
        Some(cost) => Err(format!("it is about another table: {:?}", cost.table_name())),
        None => Err("it does not say what the request cost".into()),
    }
}

/// The same check as [`is_about`], for a response about many items.
pub(super) fn are_about(table: &str, costs: &[ConsumedCapacity]) -> Result<(), String> {
    is_about(table, costs.iter().find(|cost| names(cost, table)).or(costs.first()))
}

/// Compares table names. A table may be configured by its ARN, which ends with the name.
fn names(cost: &ConsumedCapacity, table: &str) -> bool {
    let last = |name: &str| name.rsplit('/').next().map(str::to_owned);
    cost.table_name().and_then(last) == last(table)
}

/// Checks that a response holds as many items as it counts.
pub(super) fn is_whole(counted: i32, items: usize) -> Result<(), String> {
    if usize::try_from(counted) == Ok(items) {
        return Ok(());
    }
    Err(format!("it holds {items} items but counts {counted}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_documented_refusals_are_believed() {
        let condition = Some("ConditionalCheckFailedException");
        assert_eq!(ErrorClass::of(400, condition), ErrorClass::ConditionFailed);
        for status in [200, 403, 404, 409, 429, 500, 502, 503] {
            assert_eq!(ErrorClass::of(status, condition), ErrorClass::Indeterminate, "{status}");
        }
        for code in [None, Some("ForbiddenException"), Some("TransactionInProgressException")] {
            assert_eq!(ErrorClass::of(400, code), ErrorClass::Indeterminate, "{code:?}");
        }
    }

    #[test]
    fn an_answer_names_its_table() {
        let of = |table: &str| ConsumedCapacity::builder().table_name(table).build();
        assert!(is_about("aft", Some(&of("aft"))).is_ok());
        assert!(is_about("arn:aws:dynamodb:eu-west-1:1:table/aft", Some(&of("aft"))).is_ok());
        assert!(is_about("aft", Some(&of("other"))).is_err() && is_about("aft", None).is_err());
        assert!(are_about("aft", &[of("other"), of("aft")]).is_ok());
        assert!(are_about("aft", &[]).is_err());
    }
}

//! Decides what a response says about a request, and which responses are trusted.
//! `tests/stores/s3/answers.rs` tests each class of response to each kind of request.
//!
//! Proxies without a backend, login pages and wrong addresses send responses, too. So the store trusts only responses
//! that follow S3's protocol: a status together with the headers or the document that the protocol prescribes. After
//! any other response, the request may have been done.

/// Kind of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RequestKind {
    /// Reads an object.
    Get,
    /// Lists names that begin with `start`. With `behind`, the list begins after that name.
    List { start: String, behind: Option<String> },
    /// Creates an object if none exists (`If-None-Match: *`).
    Create,
    /// Replaces an object if it is unchanged since it was read (`If-Match`).
    Replace,
    /// Writes an object and replaces any existing one.
    Write,
    /// Deletes an object.
    Delete,
}

/// Meaning of an error response for the one try that it answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ErrorClass {
    /// The object does not exist.
    Missing,
    /// Not done: the condition of the write does not hold.
    ConditionFailed,
    /// Not done: S3 never accepts this request.
    Permanent,
    /// Not done, for a reason that passes. A later try may succeed.
    Transient,
    /// Unknown: the request may have been done.
    Indeterminate,
}

/// Reason why one try of a request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub(super) struct AttemptError {
    pub class: ErrorClass,
    /// Error code in S3's error document. Empty if there is no such document.
    pub code: String,
    /// HTTP status, error code and message of S3, or a description of the failure.
    pub text: String,
}

impl AttemptError {
    /// Error for a try whose response did not come, or could not be read.
    pub fn without_answer(class: ErrorClass, text: impl Into<String>) -> Self {
        Self { class, code: String::new(), text: text.into() }
    }
}

/// The checked parts of a response.
#[derive(Debug, Clone, Copy)]
pub(super) struct RawResponse<'a> {
    pub status: u16,
    pub e_tag: Option<&'a str>,
    pub length: Option<u64>,
    /// Body of the response. Empty for an object that was read, because the content of objects is not checked here.
    pub body: &'a [u8],
}

/// Codes of refusals that pass: too much load, credentials that are being renewed, a clock that is being set, a body
/// that arrived incomplete, or a new bucket whose address is not known everywhere yet.
const TRANSIENT_CODES: [&str; 15] = [
    "BadDigest",
    "ExpiredToken",
    "IncompleteBody",
    // Ceph and MinIO send this code when a bucket is full.
    "QuotaExceeded",
    "RequestExpired",
    "RequestLimitExceeded",
    "RequestTimeTooSkewed",
    "RequestTimeout",
    "SlowDown",
    "TemporaryRedirect",
    "Throttling",
    "ThrottlingException",
    "TooManyRequests",
    "TokenRefreshRequired",
    "XMinioAdminBucketQuotaExceeded",
];

/// Codes of refusals that a later try does not change.
const PERMANENT_CODES: [&str; 27] = [
    "AccessDenied",
    "AccountProblem",
    "AllAccessDisabled",
    "AuthorizationHeaderMalformed",
    "EntityTooLarge",
    "IllegalLocationConstraintException",
    "InvalidAccessKeyId",
    "InvalidArgument",
    "InvalidBucketName",
    "InvalidBucketState",
    "InvalidObjectState",
    "InvalidPayer",
    "InvalidRequest",
    "InvalidSecurity",
    "InvalidToken",
    "InvalidURI",
    "KMS.DisabledException",
    "KeyTooLongError",
    "MethodNotAllowed",
    "MissingContentLength",
    "NoSuchBucket",
    "NotImplemented",
    "NotSignedUp",
    "PermanentRedirect",
    "SignatureDoesNotMatch",
    "UnauthorizedAccess",
    "XAmzContentSHA256Mismatch",
];

/// Highest number of characters of an unexpected response in an error text.
const TEXT_CHARS_MAX: usize = 300;

/// Checks that a response confirms the request.
pub(super) fn judge(asked: &RequestKind, answer: RawResponse<'_>) -> Result<(), AttemptError> {
    let text = String::from_utf8_lossy(answer.body);
    let error = ErrorDocument::read(&text);
    let (class, why) = match (&error, answer.status) {
        (None, 200 | 204) => match confirm(asked, answer, &text) {
            Ok(()) => return Ok(()),
            Err(why) => (ErrorClass::Indeterminate, why),
        },
        (Some(error), 300..) => (refusal(asked, answer.status, &error.code), ""),
        _ => (ErrorClass::Indeterminate, "this response is not from S3"),
    };
    let code = error.as_ref().map(|error| error.code.clone()).unwrap_or_default();
    let told = match error {
        Some(error) => format!("{} {}: {}", answer.status, error.code, error.message),
        None => format!("{} {}", answer.status, text.trim()),
    };
    let told: String = told.chars().take(TEXT_CHARS_MAX).collect();
    let text = if why.is_empty() { told } else { format!("{told} ({why})") };
    Err(AttemptError { class, code, text })
}

/// Classifies an error document of S3.
fn refusal(asked: &RequestKind, status: u16, code: &str) -> ErrorClass {
    match (status, code, asked) {
        (404, "NoSuchKey", RequestKind::Get | RequestKind::Delete) => ErrorClass::Missing,
        (404, "NoSuchKey", RequestKind::Replace)
        | (412, "PreconditionFailed", RequestKind::Create) => ErrorClass::ConditionFailed,
        (412, "PreconditionFailed", RequestKind::Replace | RequestKind::Delete) => {
            ErrorClass::ConditionFailed
        }
        _ if TRANSIENT_CODES.contains(&code) => ErrorClass::Transient,
        _ if PERMANENT_CODES.contains(&code) => ErrorClass::Permanent,
        // 409 ConditionalRequestConflict is one of these codes. The conflicting request may be a copy of this one,
        // which a proxy or an earlier connection has sent and which S3 is still processing.
        _ => ErrorClass::Indeterminate,
    }
}

/// Checks that a successful response belongs to this request.
fn confirm(asked: &RequestKind, answer: RawResponse<'_>, text: &str) -> Result<(), &'static str> {
    let is_named = answer.e_tag.is_some_and(|tag| !tag.is_empty() && !tag.starts_with("W/"));
    let is_document = root(text).starts_with('<');
    match asked {
        RequestKind::Delete if is_document => Err("a document instead of a confirmation"),
        RequestKind::Delete => Ok(()),
        _ if answer.status != 200 => Err("this status confirms nothing"),
        RequestKind::List { start, behind } => confirm_list(start, behind.as_deref(), root(text)),
        _ if !is_named => Err("the ETag is missing or weak"),
        RequestKind::Get if answer.length.is_none() => Err("the length is missing"),
        RequestKind::Get => Ok(()),
        RequestKind::Create | RequestKind::Replace | RequestKind::Write if is_document => {
            Err("a document instead of a confirmation")
        }
        RequestKind::Create | RequestKind::Replace | RequestKind::Write => Ok(()),
    }
}

/// Checks that a document is a complete page of the requested listing.
fn confirm_list(start: &str, behind: Option<&str>, page: &str) -> Result<(), &'static str> {
    if !page.starts_with("<ListBucketResult") || !page.trim_end().ends_with("</ListBucketResult>") {
        return Err("this is not a complete listing");
    }
    if field(page, "Prefix").is_some_and(|prefix| unescape(prefix) != start) {
        return Err("a listing of other names");
    }
    let from = field(page, "StartAfter").map(unescape).filter(|from| !from.is_empty());
    if from.is_some_and(|from| Some(&from[..]) != behind) {
        return Err("a listing that begins after another name");
    }
    let names = page.matches("<Contents>").count();
    if field(page, "KeyCount").is_some_and(|count| count.trim() != names.to_string()) {
        return Err("a listing that lacks names");
    }
    let next = field(page, "NextContinuationToken").unwrap_or_default();
    match field(page, "IsTruncated").map(str::trim) {
        Some("false") => Ok(()),
        Some("true") if !next.trim().is_empty() => Ok(()),
        Some("true") => Err("a listing without the token for its next page"),
        _ => Err("a listing that does not say whether more pages follow"),
    }
}

/// Reads the code of an error document. Returns `None` if the body is not an error document.
pub(super) fn error_code(body: &[u8]) -> Option<String> {
    ErrorDocument::read(&String::from_utf8_lossy(body)).map(|error| error.code)
}

struct ErrorDocument {
    code: String,
    message: String,
}

impl ErrorDocument {
    fn read(text: &str) -> Option<Self> {
        let document = root(text);
        let inner = document.strip_prefix("<Error")?;
        let is_root = inner.starts_with(|c: char| c == '>' || c.is_ascii_whitespace());
        let code = field(document, "Code").filter(|code| is_root && !code.is_empty())?;
        let message = field(document, "Message").unwrap_or_default();
        Some(Self { code: unescape(code), message: unescape(message) })
    }
}

/// The document without its XML declaration.
fn root(text: &str) -> &str {
    let text = text.trim_start_matches('\u{feff}').trim_start();
    match text.strip_prefix("<?xml").and_then(|rest| rest.split_once("?>")) {
        Some((_, rest)) => rest.trim_start(),
        None => text,
    }
}

/// Content of the first element of this name. Text in a document is escaped, so it cannot look like an element.
fn field<'a>(document: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = document.split_once(&format!("<{name}>"))?;
    rest.split_once(&format!("</{name}>")).map(|(inner, _)| inner)
}

fn unescape(text: &str) -> String {
    let named = [("&lt;", "<"), ("&gt;", ">"), ("&quot;", "\""), ("&#34;", "\""), ("&apos;", "'")];
    let named = named.into_iter().chain([("&#39;", "'"), ("&amp;", "&")]);
    named.fold(text.to_owned(), |text, (from, to)| text.replace(from, to))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn say(asked: &RequestKind, status: u16, body: &str) -> Result<(), ErrorClass> {
        let answer =
            RawResponse { status, e_tag: Some("\"tag\""), length: Some(1), body: body.as_bytes() };
        judge(asked, answer).map_err(|said| said.class)
    }

    fn error(code: &str) -> String {
        format!("<?xml version=\"1.0\"?>\n<Error><Code>{code}</Code><Message>m</Message></Error>")
    }

    #[test]
    fn only_an_error_document_of_s3_says_that_nothing_is_there() {
        assert_eq!(say(&RequestKind::Get, 404, &error("NoSuchKey")), Err(ErrorClass::Missing));
        for body in
            ["", "<html>404 Not Found</html>", "NoSuchKey", "<Errors><Code>NoSuchKey</Code>"]
        {
            assert_eq!(say(&RequestKind::Get, 404, body), Err(ErrorClass::Indeterminate), "{body}");
        }
        assert_eq!(say(&RequestKind::Get, 404, &error("NoSuchBucket")), Err(ErrorClass::Permanent));
        assert_eq!(
            say(&RequestKind::Get, 404, &error("NoSuchVersion")),
            Err(ErrorClass::Indeterminate)
        );
    }

    #[test]
    fn a_conflict_is_no_failed_condition() {
        for asked in [RequestKind::Create, RequestKind::Replace] {
            assert_eq!(
                say(&asked, 412, &error("PreconditionFailed")),
                Err(ErrorClass::ConditionFailed)
            );
            assert_eq!(say(&asked, 412, ""), Err(ErrorClass::Indeterminate));
            let conflict = error("ConditionalRequestConflict");
            assert_eq!(say(&asked, 409, &conflict), Err(ErrorClass::Indeterminate));
        }
        assert_eq!(
            say(&RequestKind::Replace, 404, &error("NoSuchKey")),
            Err(ErrorClass::ConditionFailed)
        );
        assert_eq!(
            say(&RequestKind::Create, 404, &error("NoSuchKey")),
            Err(ErrorClass::Indeterminate)
        );
    }

    #[test]
    fn a_listing_is_whole_and_the_one_that_was_asked_for() {
        let list = RequestKind::List { start: "a&b/l/".into(), behind: Some("a&b/l/1".into()) };
        let page = |inner: &str| {
            format!("<?xml version=\"1.0\"?><ListBucketResult>{inner}</ListBucketResult>")
        };
        let whole = "<Prefix>a&amp;b/l/</Prefix><KeyCount>1</KeyCount><Contents></Contents>\
                     <IsTruncated>false</IsTruncated><StartAfter>a&amp;b/l/1</StartAfter>";
        assert_eq!(say(&list, 200, &page(whole)), Ok(()));
        let first = RequestKind::List { start: "a&b/l/".into(), behind: None };
        assert_eq!(
            say(&first, 200, &page(whole)),
            Err(ErrorClass::Indeterminate),
            "it begins elsewhere"
        );
        let others = [
            String::new(),
            "<html></html>".into(),
            page(""),
            page(&whole.replace("<Prefix>a", "<Prefix>c")),
            page(&whole.replace("l/1", "l/2")),
            page(&whole.replace("<Contents></Contents>", "")),
            page(&whole.replace("false", "true")),
            page(whole).replace("</ListBucketResult>", ""),
            error("SlowDown"),
        ];
        for other in others {
            assert_eq!(say(&list, 200, &other), Err(ErrorClass::Indeterminate), "{other}");
        }
    }

    #[test]
    fn what_was_written_is_named() {
        for asked in [RequestKind::Create, RequestKind::Replace, RequestKind::Write] {
            let answer = |status, e_tag, body| RawResponse { status, e_tag, length: None, body };
            assert_eq!(judge(&asked, answer(200, Some("\"a\""), b"")), Ok(()));
            for (status, e_tag, body) in [
                (200, None, &b""[..]),
                (200, Some("W/\"a\""), b""),
                (200, Some("\"a\""), b"<html></html>"),
                (202, Some("\"a\""), b""),
                (204, Some("\"a\""), b""),
            ] {
                let said = judge(&asked, answer(status, e_tag, body)).unwrap_err();
                assert_eq!(said.class, ErrorClass::Indeterminate, "{said}");
            }
        }
    }
}

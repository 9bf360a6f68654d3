//! A watch as server-sent events.
//!
//! Each state is one event, whose text is sent as its parts come. A reader drops an event that has no end, so it never sees
//! half a state, and the sidecar never holds a whole one.

use std::convert::Infallible;

use aft_api::v1::{StepResult, TransactResponse, Watch};
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use http::header::{ACCEPT, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_ORIGIN};
use http::{HeaderMap, HeaderValue, Request, StatusCode, Uri};

use super::api::Api;
use super::transact::{Encoding, Entry};
use super::{Problem, json};
use crate::caller::Caller;
use crate::error::Error;
use crate::watcher::{Watcher, may_pass};

const EVENTS: &str = "text/event-stream";
/// Proxies such as nginx would otherwise hold the events back.
const HEADERS: [(&str, &str); 2] = [("content-type", EVENTS), ("x-accel-buffering", "no")];

pub(super) fn add_to(api: Api) -> Api {
    api.route(__path_watch, watch).route(__path_allow_pages, allow_pages)
}

/// The access token in the URL of a watch, as a header `Authorization`. An `EventSource` cannot set headers.
pub(crate) fn authorization_in_url<B>(request: &Request<B>) -> Option<HeaderValue> {
    let query = request.uri().query().filter(|_| request.uri().path() == "/v1/watch")?;
    let (_, token) = pairs(query).into_iter().find(|(name, _)| name == "access_token")?;
    format!("Bearer {token}").parse().ok()
}

/// Lets a page of any origin read a response. Only for a request whose own URL has its token.
pub(crate) fn share_with_pages(response: &mut Response) {
    response.headers_mut().insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
}

/// Let a page of another origin resume a watch
#[utoipa::path(options, path = "/v1/watch", tag = "Watch",
    params(("key" = Option<Vec<String>>, Query), ("prefix" = Option<String>, Query),
        ("encoding" = Option<Encoding>, Query), ("access_token" = Option<String>, Query)),
    responses((status = 204, description = "The watch may have the header Last-Event-ID")))]
async fn allow_pages() -> Response {
    (StatusCode::NO_CONTENT, [(ACCESS_CONTROL_ALLOW_HEADERS, "last-event-id")]).into_response()
}

/// Watch keys
///
/// The data of each event is a read-atomic state: `{"reset": true, "entries": [...]}`. With `reset`, the entries replace all
/// earlier ones. An event of the type `problem` ends the stream. Ignore events of other types.
#[utoipa::path(get, path = "/v1/watch", tag = "Watch",
    params(
        ("key" = Option<Vec<String>>, Query, description = "The keys to watch"),
        ("prefix" = Option<String>, Query, description = "Watch all keys that begin with this text. Not together with `key`"),
        ("encoding" = Option<Encoding>, Query, description = "How the entries have their values"),
        ("access_token" = Option<String>, Query, description = "The token, for a client that cannot set headers"),
        ("Last-Event-ID" = Option<String>, Header, description = "The `id` of the last event, to go on after it"),
    ),
    responses((status = 200, description = "Server-sent events", body = String, content_type = "text/event-stream")))]
async fn watch(caller: Caller, uri: Uri, headers: HeaderMap) -> Result<Response, Problem> {
    let (mut step, encoding) = asked(uri.query().unwrap_or_default())?;
    let text = |name: &str| headers.get(name).and_then(|it| it.to_str().ok()).unwrap_or_default();
    text("last-event-id").clone_into(&mut step.cursor);
    let mut events = Events { encoding, is_of_keys: step.prefix.is_none(), open: None };
    let (watcher, first) = match begin(caller, step).await {
        Ok((watcher, first)) => (Some(watcher), events.of(&first)),
        // An `EventSource` gives up for good after the status of an error.
        Err(error) if may_pass(&error) && text(ACCEPT.as_str()).contains(EVENTS) => {
            (None, events.of_problem(&error))
        }
        Err(error) => return Err(error.into()),
    };
    let rest = stream::unfold((watcher, events), |(watcher, mut events)| async move {
        let mut watcher = watcher?;
        Some(match watcher.next(bytes_of).await {
            Ok(result) => (events.of(&result), (Some(watcher), events)),
            Err(error) => (events.of_problem(&error), (None, events)),
        })
    });
    let texts = stream::iter([first]).chain(rest).map(Ok::<_, Infallible>);
    Ok((HEADERS, Body::from_stream(texts)).into_response())
}

async fn begin(caller: Caller, step: Watch) -> Result<(Watcher, StepResult), Error> {
    let mut watcher = Watcher::new(caller, step, false)?;
    let first = watcher.ask(bytes_of).await?;
    Ok((watcher, first))
}

fn bytes_of(reply: &TransactResponse) -> usize {
    json::bytes_of(reply, true)
}

fn pairs(query: &str) -> Vec<(String, String)> {
    serde_urlencoded::from_str(query).unwrap_or_default()
}

fn asked(query: &str) -> Result<(Watch, Encoding), Error> {
    let wrong = |why: &str| Error::invalid("bad_query", why);
    let (mut step, mut encoding) = (Watch::default(), Encoding::default());
    for (name, text) in pairs(query) {
        match name.as_str() {
            "key" => step.keys.push(text),
            "prefix" if step.prefix.is_some() => return Err(wrong("a watch has one prefix")),
            "prefix" => step.prefix = Some(text),
            "encoding" => {
                let named = serde_json::from_value(text.into());
                encoding = named.map_err(|_| wrong("the encoding is base64, text or json"))?;
            }
            _ => {}
        }
    }
    Ok((step, encoding))
}

/// Turns results into the text of events.
struct Events {
    encoding: Encoding,
    /// Each state of such a watch has all keys.
    is_of_keys: bool,
    /// The number of entries in the event that has begun and not ended.
    open: Option<usize>,
}

impl Events {
    fn of(&mut self, result: &StepResult) -> Vec<u8> {
        let mut text = if result.resets { self.abandon() } else { Vec::new() };
        if self.open.is_none() {
            if result.entries.is_empty() && !result.resets {
                return b": alive\n\n".to_vec();
            }
            let reset = result.resets || self.is_of_keys;
            text.extend(format!("data: {{\"reset\":{reset},\"entries\":[").bytes());
        }
        let count = self.open.get_or_insert(0);
        for entry in &result.entries {
            text.extend((*count > 0).then_some(b','));
            *count += 1;
            write_in_line(&Entry::new(entry, self.encoding), &mut text);
        }
        if result.is_complete {
            self.open = None;
            text.extend(format!("]}}\nid: {}\n\n", result.cursor).bytes());
        } else if text.is_empty() {
            text.push(b' ');
        }
        text
    }

    fn of_problem(&mut self, error: &Error) -> Vec<u8> {
        let (failure, mut text) = (error.failure(), self.abandon());
        text.extend(b"event: problem\nretry: 1000\ndata: ");
        let problem = serde_json::json!({
            "code": failure.code, "reason": failure.reason, "detail": failure.detail,
        });
        write_in_line(&problem, &mut text);
        text.extend(b"\n\n");
        text
    }

    /// Ends an open event with a type that readers ignore. Its data is no JSON, so it cannot pass for a state.
    fn abandon(&mut self) -> Vec<u8> {
        self.open.take().map(|_| b"\nevent: incomplete\n\n".to_vec()).unwrap_or_default()
    }
}

/// Stored JSON may have line breaks between its tokens, which would end the event.
fn write_in_line(document: &impl serde::Serialize, text: &mut Vec<u8>) {
    let start = text.len();
    // These documents have only strings as names, and a vector takes all bytes.
    let _ = serde_json::to_writer(&mut *text, document);
    let breaks = text.iter_mut().skip(start).filter(|byte| matches!(**byte, b'\n' | b'\r'));
    breaks.for_each(|byte| *byte = b' ');
}

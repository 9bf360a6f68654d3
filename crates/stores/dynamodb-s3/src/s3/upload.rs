//! Sends a large object piece by piece, so that its progress shows. The S3 client would hand it to the network as a whole.

use std::convert::Infallible;

use bytes::Bytes;
use futures_util::stream;
use http_body_util::BodyExt;
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody};
use reqwest::{Body, Client, Response};

use crate::time_limit;

const PIECE_BYTES: usize = 64 << 10;

/// Marks a request whose body is these bytes.
#[derive(Debug, Clone)]
pub(super) struct LargeBody(pub Bytes);

/// Sends a signed request with this body.
pub(super) async fn send(
    client: &Client,
    request: HttpRequest,
    LargeBody(mut rest): LargeBody,
) -> Result<HttpResponse, HttpError> {
    let progress = time_limit::progress();
    let pieces = std::iter::from_fn(move || {
        progress.note();
        let piece = rest.split_to(rest.len().min(PIECE_BYTES));
        (!piece.is_empty()).then_some(Ok::<_, Infallible>(piece))
    });
    let (parts, _) = request.into_parts();
    let request = client.request(parts.method, parts.uri.to_string()).headers(parts.headers);
    let response = request.body(Body::wrap_stream(stream::iter(pieces))).send().await;
    response.map(of_client).map_err(failure)
}

fn of_client(response: Response) -> HttpResponse {
    let (status, headers) = (response.status(), response.headers().clone());
    let body = HttpResponseBody::new(Body::from(response).map_err(failure));
    let mut response = HttpResponse::new(body);
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    response
}

fn failure(error: reqwest::Error) -> HttpError {
    let kind = if error.is_connect() { HttpErrorKind::Connect } else { HttpErrorKind::Unknown };
    HttpError::new(kind, error.without_url())
}

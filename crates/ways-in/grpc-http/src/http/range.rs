//! The part of a value that the header `Range` asks for (RFC 9110, section 14).

use std::ops::Range;

use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::header::{CONTENT_RANGE, RANGE};
use http::{HeaderMap, StatusCode};

use super::Problem;
use crate::error::Error;

/// One range of bytes.
#[derive(Debug, Clone, Copy)]
pub(super) enum Wanted {
    /// The first and the last position.
    Between(usize, usize),
    /// The number of bytes at the end.
    Last(usize),
}

impl Wanted {
    pub(super) fn of(headers: &HeaderMap) -> Result<Option<Self>, Error> {
        let why = "the header Range must name one range of bytes, such as bytes=0-99, bytes=100- or bytes=-50";
        let parse = |header: &http::HeaderValue| Self::parse(header.to_str().ok()?);
        let wanted = headers.get(RANGE).map(parse);
        wanted.map(|wanted| wanted.ok_or_else(|| Error::invalid("bad_header", why))).transpose()
    }

    fn parse(text: &str) -> Option<Self> {
        let (_, range) =
            text.split_once('=').filter(|(unit, _)| unit.eq_ignore_ascii_case("bytes"))?;
        match range.trim().split_once('-')? {
            ("", last) => Some(Self::Last(last.parse().ok()?)),
            (first, "") => Some(Self::Between(first.parse().ok()?, usize::MAX)),
            (first, last) => {
                let (first, last) = (first.parse().ok()?, last.parse().ok()?);
                (first <= last).then_some(Self::Between(first, last))
            }
        }
    }

    /// The response with this part of a value.
    pub(super) fn part_of(self, value: &Bytes) -> Response {
        let length = value.len();
        let Range { start, end } = match self {
            Self::Between(first, last) => first..last.saturating_add(1).min(length),
            Self::Last(bytes) => length.saturating_sub(bytes)..length,
        };
        if start >= end {
            let error = Error::invalid("bad_range", format!("the value has only {length} bytes"));
            let problem = Problem::new(StatusCode::RANGE_NOT_SATISFIABLE, error);
            return ([(CONTENT_RANGE, format!("bytes */{length}"))], problem).into_response();
        }
        let range = [(CONTENT_RANGE, format!("bytes {start}-{}/{length}", end - 1))];
        (StatusCode::PARTIAL_CONTENT, range, value.slice(start..end)).into_response()
    }
}

//! The conditions of a request: `If-Match`, `If-None-Match` and `If-Modified-Since` (RFC 9110, section 13).
//!
//! The `ETag` of a value is its version: the timestamp of the commit that wrote the value.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aft_api::ErrorCode;
use aft_api::v1::{Check, Versions};
use axum::extract::FromRequestParts;
use http::header::{ETAG, HeaderName, IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH};
use http::request::Parts;
use http::{HeaderMap, HeaderValue};

use super::Problem;
use crate::error::Error;

/// The headers of a request that make it depend on the version of its key.
#[derive(Debug, Default)]
pub(super) struct Conditions {
    matches: Option<Tags>,
    matches_none: Option<Tags>,
    modified_since: Option<SystemTime>,
}

/// The versions that a header names.
#[derive(Debug, PartialEq, Eq)]
enum Tags {
    /// `*`: any version.
    Any,
    These(Vec<Tag>),
}

#[derive(Debug, PartialEq, Eq)]
struct Tag {
    /// `None` if the text is no version.
    version: Option<u64>,
    /// `W/`: the sender allows a value that only means the same.
    is_weak: bool,
}

/// The result of the conditions of a read.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Fresh {
    /// The client wants the value.
    Wanted,
    /// The client has the value already.
    NotModified,
}

impl<S: Send + Sync> FromRequestParts<S> for Conditions {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        Ok(Self::of(&parts.headers)?)
    }
}

impl Conditions {
    pub(super) fn of(headers: &HeaderMap) -> Result<Self, Error> {
        let tags = |name| Tags::of(headers, name);
        // RFC 9110 says to ignore a text that is no date.
        let date = headers.get(IF_MODIFIED_SINCE).and_then(|date| date.to_str().ok());
        let modified_since = date.and_then(|date| httpdate::parse_http_date(date).ok());
        Ok(Self { matches: tags(IF_MATCH)?, matches_none: tags(IF_NONE_MATCH)?, modified_since })
    }

    /// Checks a read of a key that has this version.
    pub(super) fn check_read(&self, version: u64) -> Result<Fresh, Error> {
        if self.matches.as_ref().is_some_and(|tags| !tags.contain(version, false)) {
            return Err(Error::new(ErrorCode::PreconditionFailed, "other_version", ""));
        }
        let written = UNIX_EPOCH + Duration::from_nanos(version);
        let is_known = match &self.matches_none {
            Some(tags) => tags.contain(version, true),
            None => self.modified_since.is_some_and(|since| written < since),
        };
        Ok(if is_known { Fresh::NotModified } else { Fresh::Wanted })
    }

    /// Whether the request has no condition.
    pub(super) fn is_empty(&self) -> bool {
        self.matches.is_none() && self.matches_none.is_none() && self.modified_since.is_none()
    }

    /// The step by which the door checks a write.
    pub(super) fn of_write(&self, key: &str) -> Option<Check> {
        let one_of = self.matches.as_ref().map(|tags| tags.versions(false));
        let none_of = self.matches_none.as_ref().map(|tags| tags.versions(true));
        (one_of.is_some() || none_of.is_some()).then(|| Check {
            key: key.to_owned(),
            one_of,
            none_of,
        })
    }
}

impl Tags {
    fn of(headers: &HeaderMap, name: HeaderName) -> Result<Option<Self>, Error> {
        let mut tags = Vec::new();
        for header in headers.get_all(&name) {
            match header.to_str().ok().map(str::trim) {
                Some("*") => return Ok(Some(Self::Any)),
                text => {
                    let parsed = text.and_then(parse_list).ok_or_else(|| invalid(&name))?;
                    tags.extend(parsed);
                }
            }
        }
        Ok(headers.contains_key(&name).then_some(Self::These(tags)))
    }

    /// The versions that the tags name. Weak tags count only with `weak`.
    fn versions(&self, weak: bool) -> Versions {
        let Self::These(tags) = self else { return Versions { any: true, ..Versions::default() } };
        let counting = tags.iter().filter(|tag| weak || !tag.is_weak);
        Versions { versions: counting.filter_map(|tag| tag.version).collect(), any: false }
    }

    fn contain(&self, version: u64, weak: bool) -> bool {
        match self {
            Self::Any => true,
            Self::These(tags) => {
                tags.iter().any(|tag| tag.version == Some(version) && (weak || !tag.is_weak))
            }
        }
    }
}

fn invalid(name: &HeaderName) -> Error {
    let why =
        format!("the header {name} is neither * nor an ETag in double quotes, such as \"1a2b\"");
    Error::invalid("bad_header", why)
}

/// Parses `"one", W/"two"`.
fn parse_list(text: &str) -> Option<Vec<Tag>> {
    let mut tags = Vec::new();
    let mut rest = text;
    loop {
        let (is_weak, quoted) = match rest.strip_prefix("W/") {
            Some(weak) => (true, weak),
            None => (false, rest),
        };
        let (tag, after) = quoted.strip_prefix('"')?.split_once('"')?;
        tags.push(Tag { version: u64::from_str_radix(tag, 16).ok(), is_weak });
        rest = match after.trim_start() {
            "" => return Some(tags),
            more => more.strip_prefix(',')?.trim_start(),
        };
    }
}

/// The header `ETag` of a version.
pub(super) fn etag(version: u64) -> Option<(HeaderName, HeaderValue)> {
    Some((ETAG, HeaderValue::from_str(&format!("\"{version:x}\"")).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conditions(headers: &[(HeaderName, &str)]) -> Result<Conditions, Error> {
        let headers = headers.iter().map(|(name, text)| (name.clone(), text.parse().unwrap()));
        Conditions::of(&headers.collect())
    }

    #[test]
    fn a_write_needs_the_version_that_it_names() {
        let check = |name, text| conditions(&[(name, text)]).unwrap().of_write("key").unwrap();
        for (text, strong, all) in [
            ("\"1a\"", &[0x1a][..], &[0x1a][..]),
            ("\"1b\", \"1a\"", &[0x1b, 0x1a], &[0x1b, 0x1a]),
            ("\"x, y\",\"1a\"", &[0x1a], &[0x1a]),
            ("W/\"1a\"", &[], &[0x1a]),
            ("*", &[], &[]),
        ] {
            let named =
                |versions: &[u64]| Some(Versions { versions: versions.to_vec(), any: text == "*" });
            assert_eq!(check(IF_MATCH, text).one_of, named(strong), "{text}");
            assert_eq!(check(IF_NONE_MATCH, text).none_of, named(all), "{text}");
        }
    }

    #[test]
    fn a_read_tells_what_the_client_has_already() {
        let none = conditions(&[(IF_NONE_MATCH, "W/\"1a\"")]).unwrap();
        assert_eq!(none.check_read(0x1a).unwrap(), Fresh::NotModified);
        assert_eq!(none.check_read(0x1b).unwrap(), Fresh::Wanted);
        assert!(conditions(&[(IF_MATCH, "\"1a\"")]).unwrap().check_read(2).is_err());
        assert!(conditions(&[]).unwrap().of_write("key").is_none());
    }

    #[test]
    fn a_tag_without_quotes_is_refused() {
        for text in ["1a", "\"1a", "\"1a\" \"1b\"", "\"1a\",", "", "w/\"1a\""] {
            let error = conditions(&[(IF_MATCH, text)]).unwrap_err();
            assert_eq!(error.code(), ErrorCode::Invalid, "{text}");
        }
    }
}

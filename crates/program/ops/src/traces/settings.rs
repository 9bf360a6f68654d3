//! Where traces go, by the options and by OpenTelemetry's variables:
//! <https://opentelemetry.io/docs/specs/otel/configuration/sdk-environment-variables/>.
//!
//! Options win. Platforms set the variables for all programs of a pod, so a value that cannot be used switches traces off
//! with a warning, and does not stop the daemon.

use std::path::PathBuf;
use std::time::Duration;

use aft_options::paths;
use percent_encoding::percent_decode_str;
use ureq::http::{HeaderName, HeaderValue, Uri};

/// The path at which a collector takes traces.
const PATH: &str = "/v1/traces";
const REQUEST_WITHIN: Duration = Duration::from_secs(5);

/// Reads a variable. An empty one is not set.
type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Where traces go, and which ones.
pub(super) struct Settings {
    pub(super) url: Uri,
    pub(super) headers: Vec<(HeaderName, HeaderValue)>,
    pub(super) request_within: Duration,
    /// The authorities of the collector's certificate. `None`: those that this machine trusts.
    pub(super) authorities: Option<PathBuf>,
    /// The certificate with which the collector recognizes this process, and its key.
    pub(super) identity: Option<(PathBuf, PathBuf)>,
    /// Attributes of this process. Later ones replace earlier ones.
    pub(super) resource: Vec<(String, String)>,
    pub(super) sampler: Sampler,
}

/// Decides which traces are recorded.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Sampler {
    pub(super) share: f64,
    /// Whether a client that names a trace decides instead.
    pub(super) follows_parent: bool,
}

/// The URL for traces at a collector. `None` unless `endpoint` is a URL of HTTP or HTTPS.
pub fn url_at(endpoint: &str) -> Option<Uri> {
    usable(&format!("{}{PATH}", endpoint.trim_end_matches('/').trim_end_matches(PATH)))
}

fn usable(url: &str) -> Option<Uri> {
    let url: Uri = url.parse().ok()?;
    (matches!(url.scheme_str(), Some("http" | "https")) && url.host().is_some()).then_some(url)
}

impl Settings {
    /// `None` if nothing names a collector. Errors do not show values, because these may be secret.
    pub(super) fn of(
        endpoint: Option<&str>,
        share: f64,
        get: Variables<'_>,
    ) -> Result<Option<Self>, String> {
        let url = match endpoint {
            Some(endpoint) => url_at(endpoint),
            None => url_in(get)?,
        };
        let Some(url) = url else { return Ok(None) };
        let timeout = of_exporter(get, "TIMEOUT").map(|ms| ms.parse().map(Duration::from_millis));
        let timeout = timeout
            .transpose()
            .map_err(|_| "OTEL_EXPORTER_OTLP_TIMEOUT is not a number of milliseconds")?;
        let file = |name| {
            let path = of_exporter(get, name).map(|path| paths::expanded(path.into()));
            path.transpose().map_err(|why| format!("OTEL_EXPORTER_OTLP_{name}: {why}"))
        };
        let identity = match (file("CLIENT_CERTIFICATE")?, file("CLIENT_KEY")?) {
            (Some(certificate), Some(key)) => Some((certificate, key)),
            (None, None) => None,
            _ => return Err("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and OTEL_EXPORTER_OTLP_CLIENT_KEY need each other".into()),
        };
        let mut resource = pairs(get("OTEL_RESOURCE_ATTRIBUTES"))
            .ok_or("OTEL_RESOURCE_ATTRIBUTES is not NAME=VALUE,...")?;
        resource.extend(get("OTEL_SERVICE_NAME").map(|name| ("service.name".to_owned(), name)));
        Ok(Some(Self {
            url,
            headers: headers(get).ok_or("OTEL_EXPORTER_OTLP_HEADERS is not NAME=VALUE,...")?,
            request_within: timeout.filter(|timeout| !timeout.is_zero()).unwrap_or(REQUEST_WITHIN),
            authorities: file("CERTIFICATE")?,
            identity,
            resource,
            sampler: if share < 1.0 {
                Sampler { share, follows_parent: true }
            } else {
                sampler(get)?
            },
        }))
    }
}

/// A variable of the exporter: that for traces, or else that for all signals.
fn of_exporter(get: Variables<'_>, name: &str) -> Option<String> {
    get(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"))
        .or_else(|| get(&format!("OTEL_EXPORTER_OTLP_{name}")))
}

fn url_in(get: Variables<'_>) -> Result<Option<Uri>, String> {
    let is_off = get("OTEL_SDK_DISABLED").is_some_and(|is| is.eq_ignore_ascii_case("true"))
        || get("OTEL_TRACES_EXPORTER").is_some_and(|names| !names.to_lowercase().contains("otlp"));
    let whole = get("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT").map(|url| usable(&url));
    let url = whole.or_else(|| get("OTEL_EXPORTER_OTLP_ENDPOINT").map(|base| url_at(&base)));
    let Some(url) = url.filter(|_| !is_off) else { return Ok(None) };
    // A collector takes JSON on the same port as protobuf.
    if of_exporter(get, "PROTOCOL").is_some_and(|protocol| !protocol.starts_with("http/")) {
        return Err("OTEL_EXPORTER_OTLP_PROTOCOL is not HTTP; give the collector's port for HTTP as --otlp-endpoint".into());
    }
    url.map(Some).ok_or_else(|| {
        "OTEL_EXPORTER_OTLP_ENDPOINT is not a URL such as http://127.0.0.1:4318".into()
    })
}

/// Parses `NAME=VALUE,...` with percent-encoded values.
fn pairs(text: Option<String>) -> Option<Vec<(String, String)>> {
    let pair = |pair: &str| {
        let (name, value) = pair.split_once('=')?;
        Some((
            name.trim().to_owned(),
            percent_decode_str(value.trim()).decode_utf8().ok()?.into_owned(),
        ))
    };
    text.unwrap_or_default().split(',').filter(|pair| !pair.trim().is_empty()).map(pair).collect()
}

fn headers(get: Variables<'_>) -> Option<Vec<(HeaderName, HeaderValue)>> {
    // A value can be any UTF-8, and `parse` takes only ASCII.
    let header = |(name, value): (String, String)| {
        Some((name.parse().ok()?, HeaderValue::from_bytes(value.as_bytes()).ok()?))
    };
    pairs(of_exporter(get, "HEADERS"))?.into_iter().map(header).collect()
}

fn sampler(get: Variables<'_>) -> Result<Sampler, String> {
    let name = get("OTEL_TRACES_SAMPLER")
        .map_or("parentbased_always_on".into(), |name| name.to_lowercase());
    let share = match name.trim_start_matches("parentbased_") {
        "always_on" => 1.0,
        "always_off" => 0.0,
        "traceidratio" => get("OTEL_TRACES_SAMPLER_ARG")
            .map_or(Some(1.0), |share| share.parse().ok())
            .filter(|share| (0.0..=1.0).contains(share))
            .ok_or("OTEL_TRACES_SAMPLER_ARG is not a share from 0 to 1")?,
        _ => return Err("OTEL_TRACES_SAMPLER is none of always_on, always_off and traceidratio, with or without parentbased_".into()),
    };
    Ok(Sampler { share, follows_parent: name.starts_with("parentbased_") })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `variables` are `NAME=VALUE` without `OTEL_`, with spaces between them.
    fn settings(
        endpoint: Option<&str>,
        share: f64,
        variables: &str,
    ) -> Result<Option<Settings>, String> {
        let get = |name: &str| {
            let all = variables.split(' ').filter_map(|one| one.split_once('='));
            all.into_iter()
                .find(|(short, _)| format!("OTEL_{short}") == name)
                .map(|(_, value)| value.to_owned())
        };
        Settings::of(endpoint, share, &get)
    }

    #[test]
    fn the_option_wins_over_the_variables() {
        let base = "EXPORTER_OTLP_ENDPOINT=https://a/b/";
        for (option, more, expected) in [
            (None, "", Some("https://a/b/v1/traces")),
            (None, "EXPORTER_OTLP_TRACES_ENDPOINT=http://c/d", Some("http://c/d")),
            (None, "SDK_DISABLED=TRUE", None),
            (None, "TRACES_EXPORTER=none", None),
            (Some("http://e"), "EXPORTER_OTLP_PROTOCOL=grpc", Some("http://e/v1/traces")),
        ] {
            let found = settings(option, 1.0, &format!("{base} {more}")).unwrap();
            assert_eq!(found.map(|found| found.url.to_string()).as_deref(), expected, "{more}");
        }
        let sampler = |share| {
            let variables = "TRACES_SAMPLER=traceidratio TRACES_SAMPLER_ARG=0.25";
            settings(Some("http://a"), share, variables).unwrap().unwrap().sampler
        };
        assert_eq!(sampler(1.0), Sampler { share: 0.25, follows_parent: false });
        assert_eq!(sampler(0.5), Sampler { share: 0.5, follows_parent: true });
    }

    #[test]
    fn a_wrong_variable_is_named_without_its_value() {
        for wrong in [
            "EXPORTER_OTLP_ENDPOINT=secret",
            "EXPORTER_OTLP_PROTOCOL=grpc",
            "EXPORTER_OTLP_HEADERS=secret",
            "EXPORTER_OTLP_HEADERS=a=secret%0D%0Ab:c",
            "EXPORTER_OTLP_TIMEOUT=5s",
            "EXPORTER_OTLP_CLIENT_KEY=secret",
            "TRACES_SAMPLER=xray",
        ] {
            let why = settings(None, 1.0, &format!("{wrong} EXPORTER_OTLP_ENDPOINT=http://a"))
                .err()
                .unwrap();
            assert!(
                why.contains(wrong.split_once('=').unwrap().0) && !why.contains("secret"),
                "{why}"
            );
        }
    }

    #[test]
    fn a_header_may_have_any_text() {
        let variables = "EXPORTER_OTLP_ENDPOINT=http://a EXPORTER_OTLP_HEADERS=team=%C3%A9quipe";
        let found = settings(None, 1.0, variables).unwrap().unwrap();
        assert_eq!(found.headers[0].1.as_bytes(), "équipe".as_bytes());
    }
}

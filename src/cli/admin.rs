//! The common part of commands that ask a daemon's admin endpoint.

use std::io::Read;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::process::ExitCode;
use std::time::Duration;

use aft_config::Parsed;
use aft_daemon::child::control::Control;
use aft_options::units::seconds;
use clap::{Arg, Args};
use serde::de::DeserializeOwned;
use serde_json::Value;
use ureq::http::Response;
use ureq::typestate::WithoutBody;
use ureq::{Agent, Body, RequestBuilder};

use super::started::Started;
use super::store::StoreArgs;
use super::text::escaped;
use super::{finding, output};

/// A stream ends after this time, because a connection to a machine that has died would stay silent for ever.
const STREAM_FOR: Duration = Duration::from_secs(60);

/// How a command finds the daemon: by its admin address, or as clients find a sidecar.
#[derive(Args)]
pub struct AdminArgs {
    /// Token with admin = true, for other machines and other users. Prefer the environment variable: other users can read a
    /// command line
    #[arg(long, env = "AFT_TOKEN", value_name = "TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// Longest wait for an answer
    #[arg(long, value_name = "DURATION", default_value = "8s", value_parser = seconds(0.001..=3600.0))]
    timeout: Duration,
    #[command(flatten)]
    daemon: StoreArgs,
}

/// The commands accept all options of a sidecar, so that they can read a sidecar's file. Only the address matters.
pub(super) fn adapt_arg(arg: Arg) -> Arg {
    match (arg.get_long(), arg.get_help_heading()) {
        (Some("admin"), _) => arg
            .help("The daemon's admin endpoint: HOST:PORT, a URL, or the socket directory of a sidecar")
            .long_help(None::<&str>)
            .value_name("ADDRESS")
            .value_parser(finding::admin_address),
        (Some("ipc-dir"), _) => arg
            .help("Without --admin: the sidecar, as for aft get")
            .long_help(None::<&str>)
            .value_name("ADDRESS")
            .hide_default_value(true),
        (Some("store"), _) => arg
            .help("Without a daemon: the store, as for aft get")
            .long_help(None::<&str>),
        (_, None | Some("Configuration")) => arg,
        _ => arg.hide(true),
    }
}

impl AdminArgs {
    /// The endpoint that --admin, --ipc-dir or --store names.
    pub(super) fn endpoint(&self, parsed: &Parsed) -> Result<Endpoint, String> {
        if let Some(store) = &self.daemon.config.store.address
            && finding::means_store(parsed)?
        {
            let started = Started::with_options(&store.0, parsed).map_err(|why| why.to_string())?;
            if started.is_daemon() {
                return Ok(self.endpoint_at(finding::of_directory(started.directory())?));
            }
            let mut control = Control::open(started.directory())?;
            let address = control.open_admin(&finding::ANY_LOCAL_PORT)?;
            return Ok(Endpoint { _lent: Some((control, started)), ..self.endpoint_at(address) });
        }
        let serving = &self.daemon.config.serving;
        let status = |address| self.endpoint_at(address).get("/status", &[]).ok();
        let address = finding::choose(parsed, serving.admin, &serving.ipc_dir, status)?;
        Ok(self.endpoint_at(address))
    }

    /// Another endpoint, with the same token.
    pub(super) fn endpoint_at(&self, address: SocketAddr) -> Endpoint {
        // A daemon that listens on all addresses also listens on the loopback address.
        let address = match address {
            _ if !address.ip().is_unspecified() => address,
            SocketAddr::V4(_) => (Ipv4Addr::LOCALHOST, address.port()).into(),
            SocketAddr::V6(_) => (Ipv6Addr::LOCALHOST, address.port()).into(),
        };
        let config = Agent::config_builder()
            .timeout_global(Some(self.timeout))
            .http_status_as_error(false)
            .max_redirects(0)
            .proxy(None);
        Endpoint { address, token: self.token.clone(), agent: config.build().into(), _lent: None }
    }
}

/// The admin endpoint of one daemon. Errors are texts for the user.
pub(super) struct Endpoint {
    pub(super) address: SocketAddr,
    token: Option<String>,
    agent: Agent,
    /// Keeps the endpoint of a child open.
    _lent: Option<(Control, Started)>,
}

impl Endpoint {
    /// Returns the HTTP status and the body of a probe.
    pub(super) fn probe(&self, path: &str) -> Result<(u16, String), String> {
        let mut answer = self.request(path).call().map_err(|why| self.away(&why))?;
        let body = answer.body_mut().read_to_string().map_err(|why| self.away(&why))?;
        Ok((answer.status().as_u16(), body))
    }

    /// Asks for JSON.
    pub(super) fn get<T: DeserializeOwned>(
        &self,
        path: &str,
        query: &[(&str, &str)],
    ) -> Result<T, String> {
        self.json(self.request(path).query_pairs(query.iter().copied()).call())
    }

    /// Changes a setting, and returns the answer as JSON.
    pub(super) fn put(&self, path: &str, query: &[(&str, &str)]) -> Result<Value, String> {
        let request = self.agent.put(self.url(path)).query_pairs(query.iter().copied());
        self.json(self.with_token(request).send_empty())
    }

    /// Asks for a stream.
    #[cfg_attr(not(feature = "top"), allow(dead_code))]
    pub(super) fn stream(&self, path: &str) -> Result<impl Read + use<>, String> {
        let within = self.agent.config().timeouts().global;
        let request = self.request(path).config().timeout_global(None).timeout_connect(within);
        let request =
            request.timeout_recv_response(Some(STREAM_FOR)).timeout_recv_body(Some(STREAM_FOR));
        Ok(self.accepted(request.build().call())?.into_reader())
    }

    pub(super) fn not_a_daemon(&self) -> String {
        format!(
            "the server at {} is not an admin endpoint of aft; give the daemon's --admin",
            self.address
        )
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }

    fn request(&self, path: &str) -> RequestBuilder<WithoutBody> {
        self.with_token(self.agent.get(self.url(path)))
    }

    fn with_token<B>(&self, request: RequestBuilder<B>) -> RequestBuilder<B> {
        match &self.token {
            Some(token) => request.header("Authorization", format!("Bearer {token}")),
            None => request,
        }
    }

    fn json<T: DeserializeOwned>(
        &self,
        answer: Result<Response<Body>, ureq::Error>,
    ) -> Result<T, String> {
        let body = self.accepted(answer)?.read_to_vec().map_err(|why| self.away(&why))?;
        serde_json::from_slice(&body).map_err(|_| self.not_a_daemon())
    }

    /// The body of a successful answer.
    fn accepted(&self, answer: Result<Response<Body>, ureq::Error>) -> Result<Body, String> {
        let (head, mut body) = answer.map_err(|why| self.away(&why))?.into_parts();
        if head.status.is_success() {
            return Ok(body);
        }
        let text = body.read_to_string().unwrap_or_default();
        let problem = serde_json::from_str::<Value>(&text).unwrap_or_default();
        let why = problem["detail"].as_str().unwrap_or(text.trim());
        let (address, why) = (self.address, escaped(format!("{why:.400}").as_bytes()));
        Err(match (head.status.as_u16(), why.as_str()) {
            (401 | 403, _) => format!("the daemon at {address} refuses: {why}; set AFT_TOKEN"),
            (503, "null") => format!("the daemon at {address} has ended, or hangs"),
            (404, "") => format!(
                "the daemon at {address} is too old for this command, or is no daemon of aft"
            ),
            (400 | 404 | 503, _) if body.mime_type() == Some("text/plain") => why,
            _ => self.not_a_daemon(),
        })
    }

    fn away(&self, why: &ureq::Error) -> String {
        format!(
            "no daemon answers at {} ({why}); start the daemon, or give its --admin",
            self.address
        )
    }
}

/// Prints the error of a command, and returns the exit status.
pub(super) fn finish(result: Result<(), String>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            output::print_error(why);
            ExitCode::FAILURE
        }
    }
}

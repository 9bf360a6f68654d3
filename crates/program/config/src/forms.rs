//! Values as people type them: `localhost:8080`, `True`, `Memory`, `~/data`, or with the line end of an env file.

use std::any::TypeId;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::path::PathBuf;

use aft_options::paths;
use clap::builder::{
    BoolishValueParser, OsStringValueParser, PathBufValueParser, TypedValueParser,
};
use clap::{Arg, Command};

/// Options that say where data is. Each character counts, so the program never trims their values.
const PLACES: [&str; 5] = ["data-dir", "ipc-dir", "redis-prefix", "postgres-schema", "s3-prefix"];

/// Parses the address of a port: `IP:PORT` or `HOST:PORT`, also as a URL. `:PORT` and `PORT` are on the loopback address.
pub fn socket_address(text: &str) -> Result<SocketAddr, String> {
    let text = text.trim().to_ascii_lowercase();
    let of_url = ["http://", "grpc://"].iter().find_map(|scheme| text.strip_prefix(scheme));
    let text = of_url.map_or(text.as_str(), |rest| rest.trim_end_matches('/'));
    if let Ok(address) = text.parse() {
        return Ok(address);
    }
    let (host, port) = text.rsplit_once(':').unwrap_or(("", text));
    let port = port.parse::<u16>().ok().filter(|_| !host.contains([':', '/']));
    let port =
        port.ok_or("use an address with a port, such as 127.0.0.1:8080 or localhost:8080")?;
    if matches!(host, "" | "localhost") {
        return Ok((Ipv4Addr::LOCALHOST, port).into());
    }
    let found = (host, port).to_socket_addrs();
    let found = found.map_err(|why| format!("{host} does not resolve: {why}"))?;
    found.min_by_key(SocketAddr::is_ipv6).ok_or_else(|| format!("{host} has no address"))
}

/// Parses an IP address, or `localhost`.
pub fn ip_address(text: &str) -> Result<IpAddr, String> {
    if text.trim().eq_ignore_ascii_case("localhost") {
        return Ok(Ipv4Addr::LOCALHOST.into());
    }
    text.trim().parse().map_err(|_| "use an IP address without a port, such as 10.0.0.7".to_owned())
}

pub(super) fn is_place(name: &str) -> bool {
    PLACES.contains(&name)
}

/// Lets all options of a command and of its subcommands take any letter case for a choice, `1` or `yes` for `true`, and `~` in a
/// path.
pub(super) fn with_ordinary_forms(command: Command) -> Command {
    let lenient = |arg: Arg| {
        if arg.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
            return with_home(arg);
        }
        if !arg.get_action().takes_values() || arg.get_possible_values().is_empty() {
            return arg;
        }
        let is_boolean = arg.get_value_parser().type_id() == TypeId::of::<bool>();
        let arg = arg.ignore_case(true);
        if is_boolean { arg.value_parser(BoolishValueParser::new()) } else { arg }
    };
    command.mut_args(lenient).mut_subcommands(with_ordinary_forms)
}

fn with_home(arg: Arg) -> Arg {
    // An empty text switches the history off.
    if arg.get_long() == Some("history") {
        return arg
            .value_parser(OsStringValueParser::new().map(PathBuf::from).try_map(paths::expanded));
    }
    arg.value_parser(PathBufValueParser::new().try_map(paths::expanded))
}

/// The name of the choice that a text stands for. Any other text stays as it is.
pub(super) fn usual_form(arg: &Arg, text: &str) -> String {
    let choices = arg.get_possible_values();
    let choice = choices.iter().find(|choice| choice.matches(text, true));
    choice.map_or(text, |choice| choice.get_name()).to_owned()
}

/// The value of an option's environment variable, if the value has white space to remove.
pub(super) fn trimmed_variable(arg: &Arg) -> Option<String> {
    let value = std::env::var(arg.get_env()?).ok()?;
    let trimmed = value.trim();
    let is_kept = arg.get_long().is_some_and(is_place) && !trimmed.is_empty();
    (trimmed != value && !is_kept && arg.get_action().takes_values()).then(|| trimmed.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_without_a_host_is_on_the_loopback_address() {
        for text in ["127.0.0.1:80", "LocalHost:80", ":80", "80", " http://localhost:80/\r"] {
            assert_eq!(socket_address(text), Ok(([127, 0, 0, 1], 80).into()), "{text:?}");
        }
        assert_eq!(socket_address("[::1]:80").unwrap().to_string(), "[::1]:80");
        for wrong in ["", "localhost", "::1", ":80000", "https://localhost:80", "localhost:80/v1"] {
            assert!(socket_address(wrong).unwrap_err().contains("with a port"), "{wrong:?}");
        }
    }
}

//! Options that are valid, and that probably do not do what their user means.

use std::net::Ipv6Addr;
use std::path::Path;

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};

use super::sources::{Value, source_of};
use super::{ConfigError, forms, refused};
use aft_store_open::StorageKind;

/// Ports of the daemons. As the offset of a node, such a number is probably a mistake.
const PORTS: [u16; 8] = [7007, 7654, 7777, 7778, 8080, 9000, 9001, 9464];

/// What a command has to say about its options. Each text names the option and the remedy.
#[derive(Debug, Default)]
pub struct Doubts {
    /// Options that probably are mistakes.
    pub warnings: Vec<String>,
    /// Options without effect that may be intended, such as those of a file that serves several stores.
    pub remarks: Vec<String>,
}

impl Doubts {
    /// Looks at the options of a subcommand. `foreign` are the given options that belong to another store.
    pub(super) fn of(given: &ArgMatches, values: &[Value], foreign: &[String]) -> Self {
        let mut doubts = Self::default();
        doubts.add_foreign(given, values, foreign);
        doubts.warnings.extend(values.iter().filter_map(stray_characters));
        doubts
            .warnings
            .extend(["peer", "manager"].iter().flat_map(|name| ports_as_offsets(given, name)));
        doubts.warnings.extend(["http", "grpc"].iter().filter_map(|name| local_port(values, name)));
        doubts
    }

    /// Writes the warnings to the log of a daemon.
    pub fn log(&self) {
        for why in &self.warnings {
            tracing::warn!(event = "config.doubtful", "{why}");
        }
    }

    fn add_foreign(&mut self, given: &ArgMatches, values: &[Value], foreign: &[String]) {
        let store = text_of(values, "storage");
        for name in foreign {
            let Some(kind) = StorageKind::of_option(name).map(StorageKind::name) else { continue };
            let why = format!(
                "--{name} has no effect, because the store is {store}; to use it, add --storage {kind}"
            );
            // Start scripts name a data directory for every store.
            let is_typed =
                source_of(given, name) == Some(ValueSource::CommandLine) && name != "data-dir";
            let is_mistake = is_typed || !is_given(values, "storage");
            if is_mistake { self.warnings.push(why) } else { self.remarks.push(why) }
        }
    }
}

/// Refuses a variable that has kept the line end of an env file, and would name another place for the data.
pub(super) fn check_variables(command: &Command, given: &ArgMatches) -> Result<(), ConfigError> {
    for arg in command.get_arguments() {
        let Some(name) = arg.get_long().filter(|name| forms::is_place(name)) else { continue };
        let Some(variable) = arg.get_env() else { continue };
        let value = std::env::var(variable).unwrap_or_default();
        if value.ends_with(['\r', '\n']) && source_of(given, name) == Some(ValueSource::EnvVariable)
        {
            let why = format!(
                "{} is {value:?}, which ends with a carriage return or a line feed; save the file that sets it with Unix \
                 line ends. If data is stored under this very name, give the name as a flag",
                variable.display()
            );
            return Err(refused(name, why));
        }
    }
    Ok(())
}

fn text_of<'a>(values: &'a [Value], name: &str) -> &'a str {
    let value = values.iter().find(|value| value.name == name);
    value.and_then(|value| value.texts.first()).map_or("", String::as_str)
}

fn is_given(values: &[Value], name: &str) -> bool {
    values.iter().any(|value| value.name == name && value.is_given)
}

/// Characters that a shell would have removed or replaced, and that are a part of the place's name here.
fn stray_characters(value: &Value) -> Option<String> {
    let text = value.texts.first().filter(|_| forms::is_place(&value.name))?;
    let is_quoted = |quote| text.starts_with(quote) && text.ends_with(quote);
    let what = match text {
        _ if text.contains('\r') => "a carriage return",
        _ if text.contains(|c: char| c.is_control() || matches!(c, '\u{feff}' | '\u{200b}')) => {
            "an invisible character"
        }
        _ if text.trim() != text => "white space at one end",
        _ if is_quoted('"') || is_quoted('\'') => "quotes",
        _ if value.name.ends_with("-dir") && text.starts_with("~/") && Path::new(text).exists() => {
            "a ~ that is the name of a directory here"
        }
        _ => return None,
    };
    Some(format!(
        "--{}: {text:?} has {what}, and so names another place than it seems to",
        value.name
    ))
}

fn ports_as_offsets(given: &ArgMatches, name: &str) -> Vec<String> {
    let own = given.try_get_one::<u16>("port_offset").ok().flatten().copied();
    let warning = |node: &str| {
        let address = node.trim();
        let (host, offset) = address.rsplit_once(':')?;
        let offset = offset.parse::<u16>().ok().filter(|_| address.parse::<Ipv6Addr>().is_err())?;
        let ip = host.trim_matches(['[', ']']);
        (PORTS.contains(&offset) && own != Some(offset)).then(|| {
            format!(
                "--{name} {address}: {offset} counts as the other's --port-offset, not as a port; for the usual ports, \
                 write --{name} {ip}"
            )
        })
    };
    let nodes = given.try_get_raw(name).ok().flatten().into_iter().flatten();
    nodes.filter_map(|node| warning(node.to_str()?)).collect()
}

/// Other programs take `:PORT` for all addresses. Options for clients on other machines show that this is meant.
fn local_port(values: &[Value], name: &str) -> Option<String> {
    let port = text_of(values, name).trim_start_matches(':').parse::<u16>().ok()?;
    let is_for_others =
        text_of(values, "insecure-listen") == "true" || is_given(values, "tls-cert");
    is_for_others.then(|| {
        format!(
            "--{name} :{port} serves only this machine; for other machines, write 0.0.0.0:{port}"
        )
    })
}

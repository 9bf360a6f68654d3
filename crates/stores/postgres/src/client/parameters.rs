//! The parameters of a connection, as PostgreSQL's own programs find them: in a URL, in `keyword=value` pairs, and in variables.
//!
//! The client library parses URLs as well, but it refuses the parameters of TLS, and does not say which ones a URL has left out.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use percent_encoding::percent_decode_str;

use super::address::UrlError;
use super::drivers::{self, Meaning};

/// The parameters that the store obeys, each with its variable, if it has one.
const OBEYED: &[(&str, &str)] = &[
    ("application_name", "PGAPPNAME"),
    ("channel_binding", "PGCHANNELBINDING"),
    ("connect_timeout", "PGCONNECT_TIMEOUT"),
    ("dbname", "PGDATABASE"),
    ("fallback_application_name", ""),
    ("gssencmode", "PGGSSENCMODE"),
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("keepalives", ""),
    ("keepalives_count", ""),
    ("keepalives_idle", ""),
    ("keepalives_interval", ""),
    ("keepalives_retries", ""),
    ("options", "PGOPTIONS"),
    ("passfile", "PGPASSFILE"),
    ("password", "PGPASSWORD"),
    ("port", "PGPORT"),
    ("requiressl", "PGREQUIRESSL"),
    ("ssl_max_protocol_version", "PGSSLMAXPROTOCOLVERSION"),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION"),
    ("sslcert", "PGSSLCERT"),
    ("sslcertmode", "PGSSLCERTMODE"),
    ("sslkey", "PGSSLKEY"),
    ("sslmode", "PGSSLMODE"),
    ("sslnegotiation", "PGSSLNEGOTIATION"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslsni", "PGSSLSNI"),
    ("target_session_attrs", "PGTARGETSESSIONATTRS"),
    ("tcp_user_timeout", ""),
    ("user", "PGUSER"),
];
/// Parameters that change nothing: the store sends bytes and no text of users, uses no GSSAPI, and needs the one primary.
const WITHOUT_EFFECT: &[&str] = &[
    "client_encoding",
    "gssdelegation",
    "gsslib",
    "krbsrvname",
    "load_balance_hosts",
    "sslcompression",
];
/// Variables that choose a server or restrict the trust in it, and that the store cannot obey.
const REFUSED_VARIABLES: &[&str] =
    &["PGREQUIREAUTH", "PGREQUIREPEER", "PGSERVICE", "PGSSLCRL", "PGSSLCRLDIR"];

/// The value of each parameter that has one. A password need not be UTF-8.
#[derive(Clone, Default)]
pub(super) struct Parameters(BTreeMap<&'static str, Vec<u8>>);

impl Parameters {
    /// Parses a URL, or `keyword=value` pairs.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        let mut found = Self::default();
        let is_ours =
            |scheme: &str| matches!(&scheme.to_lowercase()[..], "postgres" | "postgresql");
        match text.split_once("://").filter(|(scheme, _)| is_ours(scheme)) {
            Some((_, rest)) => found.read_url(rest)?,
            None => found.read_pairs(text)?,
        }
        if let Some(mode) = found.0.remove(drivers::SSL) {
            let mode = drivers::stricter(mode, found.0.remove("sslmode"));
            found.0.insert("sslmode", mode);
        }
        Ok(found)
    }

    /// The variables that lead an address with a host to other data than the address alone would.
    pub fn redirected_by(&self, is_set: impl Fn(&str) -> bool) -> Vec<&'static str> {
        let lacks = |name: &str| !self.0.contains_key(name);
        let chooses = |name: &str| match name {
            "dbname" | "hostaddr" | "port" => lacks(name),
            // The default database has the name of the user.
            "user" => lacks(name) && lacks("dbname"),
            _ => false,
        };
        let choosing = OBEYED.iter().filter(|(name, _)| !lacks("host") && chooses(name));
        choosing.map(|(_, variable)| *variable).filter(|variable| is_set(variable)).collect()
    }

    /// Takes each parameter that has no value yet from its variable.
    pub fn complete(&mut self, variable: impl Fn(&str) -> Option<Vec<u8>>) -> Result<(), UrlError> {
        let variable = |name: &str| variable(name).filter(|value| !value.is_empty());
        if let Some(name) = REFUSED_VARIABLES.iter().find(|name| variable(name).is_some()) {
            return Err(UrlError::Variable(name));
        }
        for (name, variable_name) in OBEYED.iter().filter(|(_, name)| !name.is_empty()) {
            if let Some(value) = variable(variable_name) {
                self.0.entry(name).or_insert(value);
            }
        }
        Ok(())
    }

    pub fn bytes(&self, name: &str) -> Option<&[u8]> {
        self.0.get(name).map(Vec::as_slice).filter(|value| !value.is_empty())
    }

    pub fn text(&self, name: &str) -> Option<Cow<'_, str>> {
        self.bytes(name).map(String::from_utf8_lossy)
    }

    /// The meaning of a parameter that has one of a few values. `None` if the parameter is not set.
    pub fn choice<T: Copy>(
        &self,
        name: &'static str,
        choices: &[(&str, T)],
    ) -> Result<Option<T>, UrlError> {
        let Some(value) = self.text(name) else { return Ok(None) };
        match choices.iter().find(|(word, _)| *word == value) {
            Some((_, meaning)) => Ok(Some(*meaning)),
            None => {
                let words: Vec<_> = choices.iter().map(|(word, _)| *word).collect();
                Err(invalid(name, format!("one of {}", words.join(", "))))
            }
        }
    }

    /// A number above 0. `None` if the parameter is not set, or asks for the default with another number.
    pub fn number(&self, name: &'static str) -> Result<Option<u32>, UrlError> {
        let Some(value) = self.text(name) else { return Ok(None) };
        let number: i32 = value.trim().parse().map_err(|_| invalid(name, "a whole number"))?;
        Ok(u32::try_from(number).ok().filter(|number| *number > 0))
    }

    /// A parameter that names a file. The home directory takes the place of a leading `~`, unless the path exists as written.
    pub fn path(&self, name: &'static str, home: Option<&Path>) -> Option<PathBuf> {
        let path = PathBuf::from(&*self.text(name)?);
        let at_home = home.zip(path.strip_prefix("~").ok()).map(|(home, rest)| home.join(rest));
        Some(at_home.filter(|_| !path.exists()).unwrap_or(path))
    }

    fn set(&mut self, name: &str, value: Vec<u8>) -> Result<(), UrlError> {
        let is_name = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
        match OBEYED.iter().find(|(known, _)| *known == name) {
            Some((name, _)) => drop(self.0.insert(name, value)),
            None if WITHOUT_EFFECT.contains(&name) => {}
            None if !name.is_empty() && name.chars().all(is_name) => {
                match drivers::meaning(name, &String::from_utf8_lossy(&value))? {
                    Meaning::Same(name) => drop(self.0.insert(name, value)),
                    Meaning::Sets(name, value) => drop(self.0.insert(name, value.into())),
                    Meaning::Tls(mode) => {
                        let mode = drivers::stricter(mode.into(), self.0.remove(drivers::SSL));
                        self.0.insert(drivers::SSL, mode);
                    }
                    Meaning::Nothing => {}
                }
            }
            None => return Err(UrlError::Bad),
        }
        Ok(())
    }

    /// Sets the hosts that SQLAlchemy names with one parameter `host` for each, as `HOST` or `HOST:PORT`.
    fn set_hosts(&mut self, servers: &[String]) -> Result<(), UrlError> {
        let servers: Vec<_> =
            servers.iter().map(|server| split_port(server).unwrap_or((server, ""))).collect();
        if servers.iter().all(|(_, port)| port.is_empty()) {
            return Ok(());
        }
        let (hosts, ports): (Vec<_>, Vec<_>) = servers.into_iter().unzip();
        self.set("host", hosts.join(",").into())?;
        self.set("port", ports.join(",").into())
    }

    /// Reads what follows the scheme. A part that the URL leaves out stays free for its variable.
    fn read_url(&mut self, url: &str) -> Result<(), UrlError> {
        let (login, rest) = split_login(url);
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (servers, database) = rest.split_once('/').unwrap_or((rest, ""));
        let servers: Result<Vec<_>, _> = servers.split(',').map(split_port).collect();
        let (hosts, ports): (Vec<_>, Vec<_>) = servers?.into_iter().unzip();
        let (hosts, ports) = (hosts.join(","), ports.join(","));
        let parts = [user, password, &hosts, &ports, database];
        for (name, part) in ["user", "password", "host", "port", "dbname"].into_iter().zip(parts) {
            if !part.is_empty() {
                self.set(name, percent_decode_str(part).collect())?;
            }
        }
        let mut servers = Vec::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').ok_or(UrlError::Bad)?;
            let name = percent_decode_str(name).decode_utf8_lossy();
            if name == "host" {
                servers.push(percent_decode_str(value).decode_utf8_lossy().into_owned());
            }
            let set = self.set(&name, percent_decode_str(value).collect());
            // Before a further @, the name may be a part of a password.
            set.map_err(|error| if query.contains('@') { UrlError::Bad } else { error })?;
        }
        // The directory of a socket may have a colon in its name.
        servers.retain(|server| !server.starts_with('/'));
        self.set_hosts(&servers)
    }

    fn read_pairs(&mut self, mut text: &str) -> Result<(), UrlError> {
        loop {
            let (name, rest) = text.split_once('=').ok_or(UrlError::Bad)?;
            let (value, rest) = split_value(rest.trim_start())?;
            self.set(name.trim(), value.into())?;
            text = rest.trim_start();
            if text.is_empty() {
                return Ok(());
            }
        }
    }
}

/// The error for a parameter whose value is not `expected`.
pub(super) fn invalid(name: &'static str, expected: impl Into<String>) -> UrlError {
    let name = match OBEYED.iter().find(|(known, _)| *known == name) {
        Some((_, variable)) if !variable.is_empty() => format!("{name} (or {variable})"),
        _ => name.to_owned(),
    };
    UrlError::Value { name, expected: expected.into() }
}

/// Splits user and password off. A password may contain `/` or `?`, and a parameter may contain `@`.
fn split_login(url: &str) -> (&str, &str) {
    let is_in_parameter = |before: &str| {
        let query = before.split_once('/').and_then(|(_, path)| path.split_once('?'));
        query.is_some_and(|(_, query)| query.contains('='))
    };
    url.split_once('@').filter(|(before, _)| !is_in_parameter(before)).unwrap_or(("", url))
}

/// Splits `HOST:PORT` or `[IPV6]:PORT`. Both parts may be empty.
fn split_port(server: &str) -> Result<(&str, &str), UrlError> {
    let (host, port) = match server.strip_prefix('[') {
        Some(rest) => match rest.split_once(']').ok_or(UrlError::Bad)? {
            (host, "") => (host, ""),
            (host, rest) => (host, rest.strip_prefix(':').ok_or(UrlError::Bad)?),
        },
        None => server.split_once(':').unwrap_or((server, "")),
    };
    let is_valid = port.bytes().all(|byte| byte.is_ascii_digit());
    is_valid.then_some((host, port)).ok_or(UrlError::Bad)
}

/// Splits the first value off. A value ends with a space, or stands in single quotes. A backslash escapes a character.
fn split_value(text: &str) -> Result<(String, &str), UrlError> {
    let quoted = text.strip_prefix('\'');
    let (mut value, mut rest) = (String::new(), quoted.unwrap_or(text).chars());
    loop {
        match (rest.next(), quoted.is_some()) {
            (Some('\\'), _) => value.extend(rest.next()),
            (Some('\''), true) | (None, false) => break,
            (Some(space), false) if space.is_whitespace() => break,
            (Some(other), _) => value.push(other),
            (None, true) => return Err(UrlError::Bad),
        }
    }
    Ok((value, rest.as_str()))
}

//! The address of the servers: a URL and variables as PostgreSQL's own programs accept them.

use std::ffi::OsString;
use std::fmt;
use std::net::IpAddr;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Duration;

use tokio_postgres::Config;
use tokio_postgres::config::{ChannelBinding, SslNegotiation};

use super::parameters::{Parameters, invalid};
use super::password_file;
use super::tls::{MakeTls, TlsOptions};

/// Most time that sent data may stay unacknowledged, or an idle connection silent, before the connection counts as dead.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Time between two tests of a silent connection.
const TEST_INTERVAL: Duration = Duration::from_secs(2);
/// The directory of the server's socket in the packages of Debian and Red Hat. An address without a host names it.
const SOCKET_DIRECTORY: &str = "/var/run/postgresql";

/// Why an address is not valid. The error shows no value from the URL, because any value may belong to a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    /// The URL cannot be parsed.
    #[error(
        "it is not valid; write postgres://USER:PASSWORD@HOST:PORT/DATABASE. In a user or password, write @ as %40, : as %3A, / as %2F, ? as %3F, # as %23, % as %25"
    )]
    Bad,
    /// The URL has a parameter that the store cannot obey.
    #[error("the parameter {0} is not supported; docs/stores/postgres.md lists those that are")]
    Parameter(String),
    /// A variable is set that the store cannot obey.
    #[error("the variable {0} is not supported; unset it for this program")]
    Variable(&'static str),
    /// A parameter has a value that the store cannot obey.
    #[error("{name} must be {expected}")]
    Value {
        /// The parameter, and its variable.
        name: String,
        /// The values that the store obeys.
        expected: String,
    },
}

/// One of the hosts of an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Host {
    /// A name, an IP address, or the directory of a Unix socket.
    pub name: String,
    /// The IP address to use in place of those of the name.
    pub ip: Option<IpAddr>,
    pub port: u16,
}

impl Host {
    pub fn is_socket(&self) -> bool {
        self.ip.is_none() && self.name.starts_with('/')
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ip.map_or_else(|| self.name.clone(), |ip| ip.to_string()) {
            path if self.is_socket() => f.write_str(&path),
            name if name.contains(':') => write!(f, "[{name}]:{}", self.port),
            name => write!(f, "{name}:{}", self.port),
        }
    }
}

/// The address of one server, or of several servers with the same database.
#[derive(Clone)]
pub struct Address {
    /// At least one.
    pub(super) hosts: Vec<Host>,
    pub(super) tls: TlsOptions,
    /// Time limit for a new connection to one server, if the address has one.
    pub(super) connect_within: Option<Duration>,
    /// The variables that choose the server or the database, although the URL names a host.
    pub(super) redirected_by: Vec<&'static str>,
    /// What the connections to all hosts have in common.
    common: Config,
    password_file: Option<PathBuf>,
}

impl Address {
    /// Parses a URL, or `keyword=value` pairs. Looks at no variable and at no file.
    pub fn parse(url: &str) -> Result<Self, UrlError> {
        Self::with_variables(url, |_| None)
    }

    /// Parses a URL, and takes what the URL leaves out from the variables of this process and from its home directory.
    pub fn in_environment(url: &str) -> Result<Self, UrlError> {
        Self::with_variables(url, |name| match name {
            "HOME" => std::env::home_dir().map(PathBuf::into_os_string),
            _ => std::env::var_os(name),
        })
    }

    fn with_variables(
        url: &str,
        variable: impl Fn(&str) -> Option<OsString>,
    ) -> Result<Self, UrlError> {
        let mut given = Parameters::parse(url)?;
        let redirected_by =
            given.redirected_by(|name| variable(name).is_some_and(|v| !v.is_empty()));
        given.complete(|name| variable(name).map(OsString::into_vec))?;
        // The store always looks for the primary.
        let primary = ["any", "read-write", "primary", "prefer-standby"].map(|word| (word, ()));
        given.choice("target_session_attrs", &primary)?;
        given.choice("gssencmode", &[("disable", ()), ("prefer", ())])?;
        let home = variable("HOME").map(PathBuf::from);
        let password_file = given.path("passfile", home.as_deref());
        let tls = TlsOptions::of(&given, home.as_deref())?;
        Ok(Self {
            hosts: hosts(&given)?,
            connect_within: seconds(&given, "connect_timeout")?,
            common: common(&given, &tls)?,
            tls,
            redirected_by,
            password_file: password_file.or(home.map(|home| home.join(".pgpass"))),
        })
    }

    /// Checks that the certificates and keys of this address can be used.
    pub fn check_files(&self) -> Result<(), UrlError> {
        MakeTls::new(&self.tls).map(drop)
    }

    /// The hosts as `HOST:PORT`, or as the directory of a socket.
    pub fn hosts(&self) -> Vec<String> {
        self.hosts.iter().map(Host::to_string).collect()
    }

    /// Whether servers are checked against the certificates that this machine trusts.
    pub fn trusts_the_system(&self) -> bool {
        self.tls.trusts_the_system()
    }

    /// The configuration for one host, without a password from a file.
    pub(super) fn config(&self, host: &Host, ip: Option<IpAddr>) -> Config {
        let mut config = self.common.clone();
        config.host(&host.name).port(host.port);
        ip.map(|ip| config.hostaddr(ip));
        config
    }

    /// The password for a host from the password file, unless the address has a password. Each call reads the file, so
    /// that a password can change while the sidecar runs.
    pub(super) fn password_from_file(&self, host: &Host) -> Result<Option<Vec<u8>>, String> {
        let (Some(path), None) = (&self.password_file, self.common.get_password()) else {
            return Ok(None);
        };
        let own_user = || whoami::username().unwrap_or_default();
        let user = self.common.get_user().map_or_else(own_user, str::to_owned);
        let name = if host.name == SOCKET_DIRECTORY { "localhost" } else { &host.name };
        let database = self.common.get_dbname().unwrap_or(&user);
        password_file::find(path, [name, &host.port.to_string(), database, &user])
    }
}

fn hosts(given: &Parameters) -> Result<Vec<Host>, UrlError> {
    let list = |name| -> Vec<String> {
        let text = given.text(name);
        text.iter().flat_map(|text| text.split(',')).map(|item| item.trim().to_owned()).collect()
    };
    let (names, ips, ports) = (list("host"), list("hostaddr"), list("port"));
    let count = names.len().max(ips.len()).max(1);
    let bad_ip = || invalid("hostaddr", "one IP address for each host");
    let bad_port = || invalid("port", "one port number, or one for each host");
    if !names.is_empty() && !ips.is_empty() && names.len() != ips.len() {
        return Err(bad_ip());
    }
    if ports.len() > 1 && ports.len() != count {
        return Err(bad_port());
    }
    let host = |place: usize| {
        let [name, ip, port] =
            [names.get(place), ips.get(place), ports.get(place).or(ports.first())]
                .map(|item| item.map(String::as_str).filter(|item| !item.is_empty()));
        Ok(Host {
            name: name.or(ip).unwrap_or(SOCKET_DIRECTORY).to_owned(),
            ip: ip.map(str::parse).transpose().map_err(|_| bad_ip())?,
            port: port.map_or(Ok(5432), str::parse).map_err(|_| bad_port())?,
        })
    };
    (0..count).map(host).collect()
}

fn common(given: &Parameters, tls: &TlsOptions) -> Result<Config, UrlError> {
    let mut config = Config::new();
    given.text("user").map(|user| config.user(user));
    given.bytes("password").map(|password| config.password(password));
    given.text("dbname").map(|name| config.dbname(name));
    given.text("options").map(|options| config.options(options));
    let name = given.text("application_name").or(given.text("fallback_application_name"));
    config.application_name(name.unwrap_or("aft".into()));

    let bindings = [
        ("disable", ChannelBinding::Disable),
        ("prefer", ChannelBinding::Prefer),
        ("require", ChannelBinding::Require),
    ];
    given.choice("channel_binding", &bindings)?.map(|binding| config.channel_binding(binding));
    if given.choice("sslnegotiation", &[("postgres", false), ("direct", true)])? == Some(true) {
        if !tls.is_required() {
            return Err(invalid("sslnegotiation", "postgres, unless sslmode requires TLS"));
        }
        config.ssl_negotiation(SslNegotiation::Direct);
    }

    let silence = given.number("tcp_user_timeout")?.map(|ms| Duration::from_millis(ms.into()));
    config.tcp_user_timeout(silence.unwrap_or(SILENCE_MAX));
    config.keepalives(given.number("keepalives")?.is_some() || given.text("keepalives").is_none());
    config.keepalives_idle(seconds(given, "keepalives_idle")?.unwrap_or(SILENCE_MAX));
    config.keepalives_interval(seconds(given, "keepalives_interval")?.unwrap_or(TEST_INTERVAL));
    let tests = given.number("keepalives_count")?.or(given.number("keepalives_retries")?);
    config.keepalives_retries(tests.unwrap_or(3));
    Ok(config)
}

fn seconds(given: &Parameters, name: &'static str) -> Result<Option<Duration>, UrlError> {
    Ok(given.number(name)?.map(|seconds| Duration::from_secs(seconds.into())))
}

impl fmt::Display for Address {
    /// Shows hosts and ports, without user and password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.hosts().join(","))
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(url: &str, variables: &[(&str, &str)]) -> Result<Address, UrlError> {
        let variable = |name: &str| variables.iter().find(|(known, _)| *known == name);
        Address::with_variables(url, |name| variable(name).map(|(_, value)| value.into()))
    }

    #[test]
    fn addresses_are_read_and_shown_without_passwords() {
        for url in [
            "postgres://u:a%20secret@a:1,b/db?sslmode=verify-full&target_session_attrs=read-write",
            "PostgreSQL:///db?host=a,b&port=1,&user=u&password=a%20secret&ssl=true",
            r"host=a,b port = 1,5432 dbname='db' user=u password=a\ secret sslmode=require",
        ] {
            let address = Address::parse(url).unwrap();
            assert_eq!(address.to_string(), "a:1,b:5432");
            assert!(address.tls.is_required(), "{url}");
            let config = address.config(&address.hosts[1], None);
            assert_eq!(config.get_ports(), [5432]);
            assert_eq!(config.get_password(), Some(&b"a secret"[..]));
            assert_eq!(config.get_dbname(), Some("db"));
        }
        let url = "postgres://u:what?sslmode=disable@a?sslmode=require";
        assert!(Address::parse(url).unwrap().tls.is_required(), "a password has no parameters");
        for (url, shown) in [
            ("postgresql://%2Frun%2Fpostgresql/db", "/run/postgresql"),
            ("postgres:///db", SOCKET_DIRECTORY),
            ("postgres://[::1]:1/db?user=me@a", "[::1]:1"),
            ("postgres://a/db?hostaddr=127.0.0.2", "127.0.0.2:5432"),
        ] {
            assert_eq!(Address::parse(url).unwrap().to_string(), shown);
        }
    }

    #[test]
    fn variables_fill_in_what_the_url_leaves_out() {
        let variables = [("PGHOST", "b"), ("PGPORT", "2"), ("PGSSLMODE", "require")];
        let address = with("postgres://", &variables).unwrap();
        assert_eq!((&address.to_string()[..], address.tls.is_required()), ("b:2", true));
        let address = with("postgres://a?sslmode=disable", &variables).unwrap();
        assert_eq!((&address.to_string()[..], address.tls.is_required()), ("a:2", false));
        assert_eq!(address.redirected_by, ["PGPORT"]);
        assert!(with("postgres://a:1", &variables).unwrap().redirected_by.is_empty());
        let refused = with("postgres://a", &[("PGSERVICE", "other")]);
        assert_eq!(refused.unwrap_err(), UrlError::Variable("PGSERVICE"));
    }

    #[test]
    fn what_is_no_address_is_refused_and_keeps_its_secret() {
        for (url, expected) in [
            ("http://u:secret@a", "not valid"),
            ("secret", "not valid"),
            ("host=a password='secret", "not valid"),
            ("postgres://u:secret/secret@a:x", "not valid"),
            ("postgres://u:a@b?secret=c@host", "not valid"),
            ("postgres://a?sslmode=secret", "sslmode (or PGSSLMODE) must be one of"),
            ("postgres://a?sslcrl=secret", "the parameter sslcrl"),
            ("postgres://a?gssencmode=require", "gssencmode"),
            ("postgres://a,b?port=1,2,3", "port"),
        ] {
            let error = Address::parse(url).unwrap_err();
            assert!(error.to_string().contains(expected), "{url}: {error}");
            assert!(!format!("{error} {error:?}").contains("secret"), "{url}: {error:?}");
        }
    }
}

//! Where options come from: the command line wins over the environment, the environment over the file, the file over
//! the defaults.
//!
//! A value from the file takes the place of the option's default before the command line is parsed. So each value goes
//! through the same parser, wherever it comes from.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::Read;
use std::path::{Path, PathBuf};

use clap::builder::ValueParser;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, ValueEnum};

use super::passwords::has_password;
use super::{ConfigError, Doubts, doubts, forms, refused, store_address};
use aft_grpc_http::{check_private, text_file};
use aft_store_open::{StorageKind, StoreAddress};

/// Largest file that is read. A file with all options has about 20 KB.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Options that `-h` shows; `--help` shows all.
const COMMON: [&str; 11] = [
    "ipc-dir", "ip", "admin", "grpc", "http", "storage", "data-dir", "peer", "manager", "log",
    "config",
];
/// Headings of the configuration options. Other headings belong to the commands.
const GROUPS: &[&str] = &[
    "Serving",
    "Network",
    "Storage",
    "Anna",
    "Redis",
    "PostgreSQL",
    "DynamoDB",
    "S3",
    "Cluster",
    "Transactions",
    "Garbage",
    "Limits",
    "Logs",
    "Traces",
];
/// Options whose values are never shown.
const SECRET: &[&str] = &["store", "redis-url", "postgres-url"];

/// A command line that can be parsed again, for instance after the configuration file has changed.
#[derive(Clone)]
pub struct CommandLine {
    command: Command,
    arguments: Vec<OsString>,
    /// The values of variables without their white space, by the name of the option. They count as the file's values.
    trimmed: BTreeMap<String, InFile>,
}

/// The result of parsing a command line.
pub struct Parsed {
    /// All values, with those of the environment and the file.
    pub matches: ArgMatches,
    /// The effective value of each configuration option, in the order of the manual.
    pub values: Vec<Value>,
    /// Options that probably do not do what their user means.
    pub doubts: Doubts,
    /// The file of `--config`, if it contains a password.
    secret_file: Option<PathBuf>,
}

/// The effective value of one option, as text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Value {
    /// Name of the option, without the dashes.
    pub name: String,
    /// Heading in the manual.
    pub group: String,
    /// The value, or the values of a list. Empty if the option has no default and is not given.
    pub texts: Vec<String>,
    /// Whether the value is not the default.
    pub is_given: bool,
    /// Whether the value may hold a password.
    pub is_secret: bool,
}

/// Why a command line cannot be parsed.
#[derive(Debug, thiserror::Error)]
pub enum ParseError {
    /// A request for help, or a mistake in how the command is called.
    #[error(transparent)]
    Usage(clap::Error),
    /// An option of the configuration cannot be used.
    #[error(transparent)]
    Config(#[from] ConfigError),
}

impl CommandLine {
    /// `command` is the program with its subcommands. Subcommands that have an option `--config` take all options from
    /// the environment and from that file, too.
    pub fn new(command: Command, arguments: impl IntoIterator<Item = OsString>) -> Self {
        let mut trimmed = BTreeMap::new();
        let command = forms::with_ordinary_forms(command).mut_subcommands(|subcommand| {
            if !has_file(&subcommand) {
                return with_trimmed_variables(subcommand, &mut BTreeMap::new());
            }
            with_trimmed_variables(subcommand.mut_args(adapt), &mut trimmed)
        });
        Self { command, arguments: arguments.into_iter().collect(), trimmed }
    }

    /// Lets the options of the subcommands ignore these environment variables.
    #[must_use]
    pub fn without_variables(mut self, variables: &[&str]) -> Self {
        self.trimmed.retain(|name, _| !variables.contains(&variable_of(name).as_str()));
        let ignore = |arg: Arg| match arg.get_env().and_then(|variable| variable.to_str()) {
            Some(variable) if variables.contains(&variable) => arg.env(None::<&'static str>),
            _ => arg,
        };
        self.command = self.command.mut_subcommands(|subcommand| subcommand.mut_args(ignore));
        self
    }

    /// Reads the file, if one is given, and parses the command line.
    pub fn parse(&self) -> Result<Parsed, ParseError> {
        // First without a look at values: the command line tells which file and which store are meant.
        let unchecked = self.command.clone().mut_subcommands(|subcommand| {
            if has_file(&subcommand) { subcommand.mut_args(accept_anything) } else { subcommand }
        });
        let first = unchecked.try_get_matches_from(&self.arguments).map_err(ParseError::Usage)?;
        let Some((name, given)) = first.subcommand() else {
            return self.parse_with(&self.command, &BTreeMap::new(), &[]);
        };
        let Some(subcommand) = self.command.find_subcommand(name).filter(|found| has_file(found))
        else {
            return self.parse_with(&self.command, &BTreeMap::new(), &[]);
        };
        let file = given.get_raw("config").and_then(|mut paths| paths.next()).map(PathBuf::from);
        let file = file.map(aft_options::paths::expanded).transpose();
        let file = file.map_err(|why| refused("config", why))?;
        let mut in_file = file
            .as_deref()
            .map(|path| read_file(path, subcommand))
            .transpose()?
            .unwrap_or_default();
        // A password counts even if a variable or a flag overrides it, because the file still shows it.
        let secret_file = file.clone().filter(|_| contains_password(&in_file));
        in_file.extend(self.trimmed.clone());
        let address = store_address::chosen(given, &in_file)?;
        let overruled = put_address(address.as_ref(), &mut in_file);
        let store = address.map(|address| address.kind).or_else(|| chosen_store(given, &in_file));
        let foreign = foreign_options(subcommand, given, &in_file, store);
        let command = self.command.clone().mut_subcommand(name, |subcommand| {
            subcommand.mut_args(|arg| with_defaults(unset(arg, overruled), &in_file, store))
        });
        let parsed = self.parse_with(&command, &in_file, &foreign);
        parsed.map(|parsed| Parsed { secret_file, ..parsed }).map_err(|error| {
            match (error, &file) {
                (ParseError::Config(ConfigError::Value { name, why }), Some(path))
                    if in_file.get(&name).is_some_and(|found| !found.is_of_variable())
                        && !is_explicit(given, &name) =>
                {
                    let line = in_file.get(&name).map_or(0, |found| found.line);
                    let why = format!("line {line} ({name}): {why}");
                    ParseError::Config(ConfigError::Parse { path: path.clone(), why })
                }
                (error, _) => error,
            }
        })
    }

    fn parse_with(
        &self,
        command: &Command,
        in_file: &BTreeMap<String, InFile>,
        foreign: &[String],
    ) -> Result<Parsed, ParseError> {
        let matches = command.clone().try_get_matches_from(&self.arguments);
        let matches = matches.map_err(|error| explain(error, command, in_file))?;
        let (mut values, mut doubts) = (Vec::new(), Doubts::default());
        if let Some((name, given)) = matches.subcommand() {
            if let Some(subcommand) = command.find_subcommand(name).filter(|found| has_file(found))
            {
                doubts::check_variables(subcommand, given)?;
                values = effective(subcommand, given, in_file);
            }
            doubts = Doubts::of(given, &values, foreign);
        }
        Ok(Parsed { matches, values, doubts, secret_file: None })
    }
}

impl Parsed {
    /// Whether an option is given on the command line, in the environment or in the file.
    pub fn is_given(&self, name: &str) -> bool {
        self.values.iter().any(|value| value.name == name && value.is_given)
    }

    /// Whether an option is given on the command line.
    pub fn is_flag(&self, name: &str) -> bool {
        let source = self.matches.subcommand().and_then(|(_, given)| source_of(given, name));
        source == Some(ValueSource::CommandLine)
    }

    /// Refuses a `--config` file that contains a password, and that all users may read or write. Only daemons check this,
    /// so that commands such as `aft export` always reach the data.
    pub fn check_file_is_private(&self) -> Result<(), ConfigError> {
        let Some(path) = &self.secret_file else { return Ok(()) };
        check_private(path).map_err(|why| refused("config", why))
    }

    /// The effective configuration as a file that gives the same configuration. Secrets are left out.
    pub fn to_toml(&self) -> String {
        let mut text = String::new();
        let mut group = "";
        for value in &self.values {
            if value.group != group {
                group = &value.group;
                text += &format!("{}# {group}\n", if text.is_empty() { "" } else { "\n" });
            }
            text += &value.to_toml();
        }
        text
    }
}

impl Value {
    fn to_toml(&self) -> String {
        let name = &self.name;
        match &self.texts[..] {
            _ if self.is_secret && self.is_given => format!("# {name} is set, and not shown\n"),
            _ if self.is_secret => String::new(),
            [] => format!("# {name} is not set\n"),
            [text] if text.parse::<toml::Value>().is_ok_and(|value| is_plain(&value, text)) => {
                format!("{name} = {text}\n")
            }
            [text] => format!("{name} = {}\n", toml::Value::from(text.as_str())),
            texts => format!("{name} = {}\n", toml::Value::from(texts.to_vec())),
        }
    }
}

/// Whether a text that TOML reads as `value` needs no quotes. Without quotes, a name such as `2024_01` would lose its `_`.
fn is_plain(value: &toml::Value, text: &str) -> bool {
    use toml::Value::{Boolean, Float, Integer};
    matches!(value, Integer(_) | Float(_) | Boolean(_)) && value.to_string() == text
}

fn has_file(command: &Command) -> bool {
    command.get_arguments().any(|arg| arg.get_long() == Some("config"))
}

fn is_config(arg: &Arg) -> bool {
    arg.get_help_heading().is_some_and(|heading| GROUPS.contains(&heading))
}

fn variable_of(option: &str) -> String {
    format!("AFT_{}", option.to_uppercase().replace('-', "_"))
}

/// Gives an option its environment variable, and its place in the short or the long manual.
fn adapt(arg: Arg) -> Arg {
    let Some(long) = arg.get_long().map(str::to_owned).filter(|_| is_config(&arg)) else {
        return arg;
    };
    let variable = variable_of(&long);
    let is_missing = StorageKind::of_option(&long).is_some_and(|kind| !kind.is_built());
    let is_hidden = is_missing || arg.is_hide_set();
    let arg = arg.env(variable).hide_env(true);
    arg.hide(is_hidden).hide_short_help(!COMMON.contains(&long.as_str()))
}

/// Unsets empty variables, and puts a variable without its white space in the place of the default. Adds these to `trimmed`.
fn with_trimmed_variables(command: Command, trimmed: &mut BTreeMap<String, InFile>) -> Command {
    // A default does not satisfy a required group, so the parsers of such options trim by themselves.
    let groups = command.get_groups().filter(|group| group.is_required_set());
    let required: Vec<_> = groups.flat_map(|group| group.get_args().cloned()).collect();
    let command = command.mut_args(|arg| {
        let is_empty =
            arg.get_env().and_then(std::env::var_os).is_some_and(|value| value.is_empty());
        match forms::trimmed_variable(&arg) {
            Some(text) if text.is_empty() => arg.env(None::<&'static str>),
            Some(text) if !required.contains(arg.get_id()) => {
                let name = arg.get_long().unwrap_or_default().to_owned();
                trimmed.insert(name, InFile { texts: vec![text.clone()], line: 0 });
                // The value may be a secret.
                arg.env(None::<&'static str>).default_value(text).hide_default_value(true)
            }
            _ if is_empty => arg.env(None::<&'static str>),
            _ => arg,
        }
    });
    command.mut_subcommands(|inner| with_trimmed_variables(inner, &mut BTreeMap::new()))
}

fn accept_anything(arg: Arg) -> Arg {
    if arg.get_action().takes_values() { arg.value_parser(ValueParser::os_string()) } else { arg }
}

/// Makes the options that an address stands for values of the file. Returns the options whose variables do not count.
fn put_address(
    address: Option<&StoreAddress>,
    in_file: &mut BTreeMap<String, InFile>,
) -> &'static [&'static str] {
    let Some(address) = address else {
        in_file.remove("store");
        return &["store"];
    };
    for (name, text) in [("storage", address.kind.name()), (address.option, &address.value.0)] {
        in_file.insert(name.to_owned(), InFile { texts: vec![text.to_owned()], line: 0 });
    }
    &store_address::RIVALS
}

/// Lets the `overruled` options ignore their variables.
fn unset(arg: Arg, overruled: &[&str]) -> Arg {
    match arg.get_long().filter(|name| overruled.contains(name)) {
        // A trimmed variable has become the default.
        Some("store") => arg.env(None::<&'static str>).default_value(None::<&'static str>),
        Some(_) => arg.env(None::<&'static str>),
        None => arg,
    }
}

/// Puts the file's value in the place of the default. Options of stores other than the chosen one keep their defaults.
fn with_defaults(arg: Arg, in_file: &BTreeMap<String, InFile>, store: Option<StorageKind>) -> Arg {
    let long = arg.get_long().unwrap_or_default().to_owned();
    if StorageKind::of_option(&long).is_some_and(|kind| Some(kind) != store) {
        return arg.env(None::<&'static str>);
    }
    match in_file.get(&long) {
        // An empty text unsets an option that may be unset. Others, such as a prefix, may be empty.
        Some(found) if found.texts.is_empty() && arg.get_default_values().is_empty() => arg,
        Some(found) if found.texts.is_empty() => arg.default_value(""),
        Some(found) => arg.default_values(found.texts.clone()),
        None => arg,
    }
}

/// The store that `--storage` names, before the values are checked.
fn chosen_store(given: &ArgMatches, in_file: &BTreeMap<String, InFile>) -> Option<StorageKind> {
    let raw = || given.get_raw("storage")?.next()?.to_str().map(str::to_owned);
    let from_file = || in_file.get("storage")?.texts.first().cloned();
    let text = if is_explicit(given, "storage") { raw() } else { from_file().or_else(raw) };
    StorageKind::from_str(&text?, true).ok()
}

/// The names of the given options that belong to another store than the chosen one.
fn foreign_options(
    command: &Command,
    given: &ArgMatches,
    in_file: &BTreeMap<String, InFile>,
    store: Option<StorageKind>,
) -> Vec<String> {
    let names = command.get_arguments().filter_map(Arg::get_long);
    let foreign =
        names.filter(|name| StorageKind::of_option(name).is_some_and(|kind| Some(kind) != store));
    let is_set = |name: &&str| {
        is_explicit(given, name) || in_file.get(*name).is_some_and(|found| !found.texts.is_empty())
    };
    foreign.filter(is_set).map(str::to_owned).collect()
}

/// Whether the command line or the environment gives an option.
fn is_explicit(given: &ArgMatches, name: &str) -> bool {
    source_of(given, name).is_some_and(|source| source != ValueSource::DefaultValue)
}

/// Where the value of an option comes from. A value of the file counts as a default.
pub(super) fn source_of(given: &ArgMatches, name: &str) -> Option<ValueSource> {
    let ids = [name.replace('-', "_"), name.to_owned()];
    ids.iter().find_map(|id| {
        given.try_contains_id(id).ok()?;
        given.value_source(id)
    })
}

/// All configuration options of a subcommand with their values. Options of stores other than the chosen one are left out.
fn effective(
    command: &Command,
    given: &ArgMatches,
    in_file: &BTreeMap<String, InFile>,
) -> Vec<Value> {
    let store = given.get_one::<StorageKind>("storage").copied();
    let has_effect = |arg: &&Arg| {
        let kind = arg.get_long().and_then(StorageKind::of_option);
        kind.is_none_or(|kind| Some(kind) == store)
    };
    let options = command
        .get_arguments()
        .filter(|arg| is_config(arg) && !arg.is_hide_set())
        .filter(has_effect);
    let values = options.filter_map(|arg| {
        let (id, name) = (arg.get_id().as_str(), arg.get_long()?.to_owned());
        let raw = given.get_raw(id).into_iter().flatten();
        let texts = match given.try_get_one::<bool>(id) {
            Ok(Some(is_on)) => vec![is_on.to_string()],
            _ => raw.map(|text| forms::usual_form(arg, &text.to_string_lossy())).collect(),
        };
        Some(Value {
            texts,
            is_given: is_explicit(given, &name) || in_file.contains_key(&name),
            is_secret: SECRET.contains(&name.as_str()),
            group: arg.get_help_heading().unwrap_or_default().to_owned(),
            name,
        })
    });
    values.collect()
}

/// Turns an invalid value of a configuration option into an error with the option's name. All other errors stay with the
/// parser.
fn explain(
    error: clap::Error,
    command: &Command,
    in_file: &BTreeMap<String, InFile>,
) -> ParseError {
    let text = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => Some(text.clone()),
        Some(ContextValue::Strings(texts)) => Some(texts.join(", ")),
        _ => None,
    };
    let option = text(ContextKind::InvalidArg).unwrap_or_default();
    let name = option.trim_start_matches('-').split([' ', '=', '[']).next().unwrap_or_default();
    let mut options = command.get_subcommands().flat_map(Command::get_arguments);
    if !options.any(|option| option.get_long() == Some(name) && is_config(option)) {
        return ParseError::Usage(error);
    }
    let value = text(ContextKind::InvalidValue).unwrap_or_default();
    let source = std::error::Error::source(&error).map(ToString::to_string);
    // On the command line, an empty value is a missing one, and gets the usage.
    let is_empty_in_file = in_file.get(name).is_some_and(|found| found.texts.is_empty());
    match error.kind() {
        ErrorKind::ValueValidation => {
            refused(name, format!("{value:?} is not valid: {}", source.unwrap_or_default())).into()
        }
        ErrorKind::InvalidValue if !value.is_empty() || is_empty_in_file => {
            let known = text(ContextKind::ValidValue).unwrap_or_default();
            refused(name, format!("{value:?} is not one of {known}")).into()
        }
        _ => ParseError::Usage(error),
    }
}

/// What a file says of one option.
#[derive(Debug, Clone)]
pub struct InFile {
    pub(super) texts: Vec<String>,
    /// Counted from 1. 0 for a value that no line of the file has.
    line: usize,
}

impl InFile {
    pub(super) fn is_of_variable(&self) -> bool {
        self.line == 0
    }
}

fn contains_password(in_file: &BTreeMap<String, InFile>) -> bool {
    let addresses = SECRET.iter().filter_map(|name| in_file.get(*name));
    addresses.flat_map(|found| &found.texts).any(|address| has_password(address))
}

fn read_file(path: &Path, command: &Command) -> Result<BTreeMap<String, InFile>, ConfigError> {
    let read = |source| ConfigError::Read { path: path.to_owned(), source };
    let mut content = Vec::new();
    let file = std::fs::File::open(path).map_err(read)?;
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut content).map_err(read)?;
    if content.len() as u64 > FILE_BYTES_MAX {
        let why = format!("the file has more than {FILE_BYTES_MAX} bytes");
        return Err(ConfigError::Parse { path: path.to_owned(), why });
    }
    let known: Vec<_> = command.get_arguments().filter_map(|arg| arg.get_long()).collect();
    // A comment may be in another encoding.
    parse_file(&String::from_utf8_lossy(&text_file::normalized(&content)), path, &known)
}

/// Parses the text of a configuration file. `known` are the names of all options.
pub fn parse_file(
    text: &str,
    path: &Path,
    known: &[&str],
) -> Result<BTreeMap<String, InFile>, ConfigError> {
    let invalid = |why: String| ConfigError::Parse { path: path.to_owned(), why };
    // Errors of the parser may quote the line, which may hold a password.
    let table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        invalid(format!("line {}: {}", before.matches('\n').count() + 1, error.message()))
    })?;
    let mut found = BTreeMap::new();
    for (written, value) in table {
        let name = written.to_ascii_lowercase().replace('_', "-");
        if !known.contains(&name.as_str()) {
            let nearest = nearest(&name, known);
            return Err(ConfigError::Unknown { path: path.to_owned(), name: written, nearest });
        }
        let line = line_of(text, &written);
        let texts = texts_of(&value).ok_or_else(|| {
            invalid(format!(
                "line {line} ({name}): use a text, a number, true, false, or a list of these"
            ))
        })?;
        if texts.iter().any(|text| text.contains(char::REPLACEMENT_CHARACTER)) {
            return Err(invalid(format!("line {line} ({name}): the text is not UTF-8")));
        }
        if found.insert(name.clone(), InFile { texts, line }).is_some() {
            return Err(invalid(format!("line {line} ({name}): the file sets this option twice")));
        }
    }
    Ok(found)
}

fn line_of(text: &str, name: &str) -> usize {
    let is_it = |line: &str| {
        line.split('=').next().is_some_and(|key| key.trim().trim_matches(['"', '\'']) == name)
    };
    text.lines().position(is_it).map_or(0, |place| place + 1)
}

/// The texts that stand for a value of a file on the command line.
fn texts_of(value: &toml::Value) -> Option<Vec<String>> {
    match value {
        toml::Value::String(text) if text.is_empty() => Some(Vec::new()),
        toml::Value::String(text) => Some(vec![text.clone()]),
        toml::Value::Integer(_) | toml::Value::Float(_) | toml::Value::Boolean(_) => {
            Some(vec![value.to_string()])
        }
        toml::Value::Array(values) => {
            let texts: Option<Vec<_>> = values.iter().map(texts_of).collect();
            Some(texts?.concat())
        }
        _ => None,
    }
}

fn nearest(name: &str, known: &[&str]) -> Option<String> {
    let distance = |candidate: &&&str| strsim::damerau_levenshtein(name, candidate);
    let best = known.iter().min_by_key(distance)?;
    (distance(&best) <= 2 + name.len() / 3).then(|| (*best).to_owned())
}

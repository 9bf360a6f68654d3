//! The reference of all options, `docs/configuration.md`, generated from the options themselves.

use std::fmt::Write;

use clap::{Arg, CommandFactory};

use super::OnlyOptions;

const INTRODUCTION: &str = "# Configuration

<!-- Generated from the options. After a change: AFT_WRITE_GENERATED=1 cargo test -p aft-config reference -->

Each option has one name everywhere. `--txn-timeout 30s` on the command line, `AFT_TXN_TIMEOUT=30s` in the environment and
`txn-timeout = \"30s\"` in the TOML file that `--config` names are the same. The command line wins over the environment, the
environment over the file, and the file over the default. `aft sidecar --print-config` prints the effective configuration,
and `aft sidecar --check-config` checks the configuration on this machine.

- Durations have a unit: `500ms`, `30s`, `10m`, `2h`. A bare number counts seconds, and for `gossip-interval` milliseconds.
  `M` is refused, because it could mean minutes or months.
- Sizes have a unit: `64MiB`, `1GiB`. A bare number counts bytes.
- Lists take commas, and the option can be repeated. In the file a list may also be a TOML array.
- An address is `IP:PORT` or `HOST:PORT`. `:8080` is `127.0.0.1:8080`; write `0.0.0.0:8080` to serve other machines.
- A path may begin with `~/` for the home directory, unless it exists as it is written. `~NAME` and `$VARIABLE` are refused.
- Choices and units take any letter case. `1`, `yes` and `on` are `true`.
- An empty environment variable counts as not set. White space around a variable's value is removed, except from a directory,
  a prefix or a schema. There, a line end is refused, and other stray characters cause a warning.
- Options of stores other than the chosen one have no effect and are not checked. The sidecar warns of those that look like
  a mistake, and `--check-config` names all of them.
";

/// The text of the page.
pub fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    let mut group = "";
    let command = OnlyOptions::command();
    for option in command.get_arguments() {
        let Some(heading) = option.get_help_heading() else { continue };
        if heading != group {
            group = heading;
            let _ = write!(
                page,
                "\n## {heading}\n\n| option | default | meaning |\n| --- | --- | --- |\n"
            );
        }
        let _ = writeln!(page, "{}", row(option));
    }
    page
}

fn row(option: &Arg) -> String {
    let name = option.get_long().unwrap_or_default();
    let value = option
        .get_value_names()
        .and_then(<[_]>::first)
        .map(ToString::to_string)
        .unwrap_or_default();
    let defaults: Vec<_> =
        option.get_default_values().iter().map(|text| text.to_string_lossy()).collect();
    let default = match defaults.join(",") {
        default if default.is_empty() => "none".to_owned(),
        default => format!("`{default}`"),
    };
    let text =
        option.get_long_help().or(option.get_help()).map(ToString::to_string).unwrap_or_default();
    let paragraphs: Vec<_> = text.split("\n\n").map(sentence).collect();
    let values = option.get_possible_values();
    let values = values.iter().filter(|value| value.get_help().is_some());
    let values = values.map(|value| {
        let help = value.get_help().map(ToString::to_string).unwrap_or_default();
        format!("<br>`{}`: {}", value.get_name(), sentence(&help))
    });
    let text = paragraphs.join(" ") + &values.collect::<String>();
    format!("| `{name}` {} | {default} | {} |", value.replace('|', "\\|"), text.replace('|', "\\|"))
}

/// One line that ends with a full stop.
fn sentence(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    if line.ends_with(['.', ']']) || line.is_empty() { line } else { line + "." }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    #[test]
    fn the_reference_is_current() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/configuration.md");
        let page = super::page();
        if std::env::var_os("AFT_WRITE_GENERATED").is_some() {
            fs::write(&path, &page).unwrap();
        }
        let is_current = fs::read_to_string(&path).is_ok_and(|text| text == page);
        assert!(
            is_current,
            "write it with: AFT_WRITE_GENERATED=1 cargo test -p aft-config reference"
        );
    }
}

//! `aft token`: makes a token and its entry for the file of tokens.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use encoding_rs::{Encoding, UTF_16BE, UTF_16LE};
use sha2::{Digest, Sha256};

use super::{admin, output};

/// Make a token for clients on other machines, and its entry for --tokens.
///
/// The command prints the entry on standard output, and the token on standard error. The entry holds only the token's
/// SHA-256, so the token cannot be shown again.
#[derive(Args)]
#[command(after_long_help = EXAMPLES)]
pub struct TokenArgs {
    /// Name of the token's owner. Tokens with the same name share their transaction ids
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// Allow only keys that begin with this text. Repeat the option for more prefixes [default: all keys]
    #[arg(long, value_name = "PREFIX", value_parser = NonEmptyStringValueParser::new())]
    prefix: Vec<String>,
    /// Allow only reading
    #[arg(long)]
    read_only: bool,
    /// Allow the transactions of all other owners, too
    #[arg(long)]
    all_transactions: bool,
    /// Allow all paths of the admin endpoint
    #[arg(long)]
    admin: bool,
    /// Add the entry to this file, and print only the token, on standard output
    #[arg(long, value_name = "FILE")]
    append: Option<PathBuf>,
}

const EXAMPLES: &str = "Examples:
  aft token billing --prefix order/ --read-only
  export AFT_TOKEN=$(aft token shop --append tokens.toml)";

pub fn run(args: &TokenArgs) -> ExitCode {
    admin::finish(make(args))
}

/// A text that cannot be guessed, and that may stand in a URL.
pub(super) fn random_text() -> Result<String, String> {
    let mut random = [0; 32];
    let read = File::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut random));
    read.map_err(|why| format!("cannot read random bytes: {why}"))?;
    Ok(BASE64_URL_SAFE_NO_PAD.encode(random))
}

fn make(args: &TokenArgs) -> Result<(), String> {
    let token = format!("aft_{}", random_text()?);
    let entry = entry(args, &token);
    match &args.append {
        Some(path) => {
            append(path, &entry)
                .map_err(|why| format!("cannot add to {}: {why}", path.display()))?;
            output::print_line(token);
        }
        None => {
            output::print(entry);
            output::print_beside(format_args!("# Give this to the client: AFT_TOKEN={token}"));
        }
    }
    Ok(())
}

/// The entry begins with a line feed, because the file's last line may lack one.
fn entry(args: &TokenArgs, token: &str) -> String {
    let (name, digest) =
        (toml::Value::from(args.name.as_str()), hex::encode(Sha256::digest(token)));
    let mut entry = format!("\n[[token]]\nname = {name}\nsha256 = \"{digest}\"\n");
    if !args.prefix.is_empty() {
        entry += &format!("prefixes = {}\n", toml::Value::from(args.prefix.clone()));
    }
    let rights = [
        ("read-only", args.read_only),
        ("all-transactions", args.all_transactions),
        ("admin", args.admin),
    ];
    entry.extend(
        rights.iter().filter(|(_, is_set)| *is_set).map(|(right, _)| format!("{right} = true\n")),
    );
    entry
}

/// Adds the entry in the encoding that the file has.
fn append(path: &Path, entry: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().read(true).append(true).create(true).open(path)?;
    let mut mark = [0; 2];
    let found = file.read_exact(&mut mark).ok().and_then(|()| Encoding::for_bom(&mark));
    // The library decodes UTF-16, but has no encoder for it.
    let unit = match found {
        Some((encoding, _)) if encoding == UTF_16LE => u16::to_le_bytes,
        Some((encoding, _)) if encoding == UTF_16BE => u16::to_be_bytes,
        _ => return file.write_all(entry.as_bytes()),
    };
    file.write_all(&entry.encode_utf16().flat_map(unit).collect::<Vec<_>>())
}

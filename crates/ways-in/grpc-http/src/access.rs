//! The tokens that callers show, and the rights that each token gives.
//!
//! The file is TOML:
//!
//! ```toml
//! [[token]]
//! name = "billing"
//! sha256 = "…"            # or the token itself: token = "…"
//! prefixes = ["order/"]   # all keys if this is missing
//! read-only = true        # false if this is missing, as are the next two
//! all-transactions = true # also the transactions of other names, and those of local clients
//! admin = true            # all paths of the admin endpoint
//! ```

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

use aft_api::{ErrorCode, Owner};
use aft_door::Rights;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use serde::Deserialize;
use sha2::{Digest, Sha256};

use crate::GatewayError;
use crate::error::Error;
use crate::files::FromFiles;

/// The shortest token. A shorter one could be guessed.
const TOKEN_BYTES_MIN: usize = 16;
/// The most tokens in a file.
const TOKENS_MAX: usize = 10_000;

/// The rights of each token, by the token's SHA-256. A lookup by the digest tells nothing about the tokens by its time.
pub(crate) struct Tokens(HashMap<[u8; 32], Arc<Rights>>);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TokenFile {
    #[serde(default)]
    token: Vec<Entry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Entry {
    name: String,
    token: Option<String>,
    sha256: Option<String>,
    prefixes: Option<Vec<String>>,
    #[serde(default, alias = "read_only")]
    read_only: bool,
    #[serde(default, alias = "all_transactions")]
    all_transactions: bool,
    #[serde(default)]
    admin: bool,
}

impl Tokens {
    /// Reads the file at the start of a daemon. Only later may it be without tokens, so that the last one can be revoked.
    pub(crate) fn open(path: PathBuf) -> Result<FromFiles<Self>, GatewayError> {
        let empty =
            format!("{}: the file needs 1 to {TOKENS_MAX} entries [[token]]", path.display());
        let tokens = FromFiles::open(vec![path], Self::parse).map_err(GatewayError::Tokens)?;
        if tokens.get().0.is_empty() { Err(GatewayError::Tokens(empty)) } else { Ok(tokens) }
    }

    fn parse(files: &[Vec<u8>]) -> Result<Self, String> {
        let text = files.first().map(Vec::as_slice).unwrap_or_default();
        // The error of the TOML library quotes the line, which may hold a token.
        let file: TokenFile = toml::from_slice(text).map_err(|why| {
            let line = why.span().and_then(|span| text.get(..span.start)).map(line_number);
            format!("line {}: {}", line.unwrap_or(1), why.message())
        })?;
        if file.token.len() > TOKENS_MAX {
            return Err(format!("the file has more than {TOKENS_MAX} entries [[token]]"));
        }
        let mut tokens = HashMap::with_capacity(file.token.len());
        for entry in file.token {
            let name = entry.name.clone();
            let invalid = |why: &str| format!("the token {name:?} {why}");
            let digest = entry.digest().map_err(invalid)?;
            if digest == *Sha256::digest("test") {
                tracing::warn!(
                    event = "token.guessable",
                    "the token {name:?} is the word \"test\", which anybody can guess; replace it"
                );
            }
            let prefixes = entry.prefixes.unwrap_or_else(|| vec![String::new()]);
            let owner = (!entry.all_transactions).then(|| Owner::named(&name));
            let rights =
                Rights { prefixes, is_read_only: entry.read_only, owner, is_admin: entry.admin };
            if tokens.insert(digest, Arc::new(rights)).is_some() {
                return Err(invalid("is in the file twice"));
            }
        }
        Ok(Self(tokens))
    }

    /// The rights of the token in a request.
    pub(crate) fn rights(&self, headers: &HeaderMap) -> Result<Arc<Rights>, Error> {
        let refused = |why: &str| Error::new(ErrorCode::Unauthenticated, "no_token", why);
        let shown = headers.get(AUTHORIZATION);
        let shown = shown.ok_or_else(|| refused("the request has no header Authorization"))?;
        let (scheme, token) = shown
            .to_str()
            .ok()
            .and_then(|shown| shown.split_once(' '))
            .ok_or_else(|| refused("the header Authorization is not \"Bearer TOKEN\""))?;
        if !scheme.eq_ignore_ascii_case("bearer") {
            return Err(refused("the header Authorization is not \"Bearer TOKEN\""));
        }
        let digest: [u8; 32] = Sha256::digest(token.trim()).into();
        self.0.get(&digest).cloned().ok_or_else(|| refused("the token is not known"))
    }
}

impl Entry {
    fn digest(&self) -> Result<[u8; 32], &'static str> {
        match (self.token.as_deref().map(str::trim), self.sha256.as_deref().map(str::trim)) {
            (Some(token), None) if token.len() < TOKEN_BYTES_MIN => {
                Err("is shorter than 16 bytes, so it could be guessed")
            }
            (Some(token), None) => Ok(Sha256::digest(token).into()),
            (None, Some(digest)) => {
                from_hex(digest).ok_or("has a sha256 that does not have 64 hexadecimal digits")
            }
            _ => Err("needs either \"token\" or \"sha256\""),
        }
    }
}

fn from_hex(text: &str) -> Option<[u8; 32]> {
    let mut digest = [0; 32];
    if text.len() != 2 * digest.len() || !text.is_ascii() {
        return None;
    }
    for (at, byte) in digest.iter_mut().enumerate() {
        *byte = u8::from_str_radix(text.get(2 * at..2 * at + 2)?, 16).ok()?;
    }
    Some(digest)
}

fn line_number(before: &[u8]) -> usize {
    before.iter().filter(|byte| **byte == b'\n').count() + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Tokens, String> {
        Tokens::parse(&[text.as_bytes().to_vec()])
    }

    fn rights(tokens: &Tokens, header: &str) -> Result<Arc<Rights>, Error> {
        let header = (AUTHORIZATION, header.parse().unwrap());
        tokens.rights(&HeaderMap::from_iter([header]))
    }

    #[test]
    fn a_token_gives_the_rights_of_its_entry() {
        let tokens = parse(
            "[[token]]\nname = \"all\"\nall-transactions = true\nadmin = true\ntoken = \"0123456789abcdef\"\n\
             [[token]]\nname = \"orders\"\nprefixes = [\"order/\"]\nread-only = true\n\
             sha256 = \"a665a45920422f9d417e4867efdc4fb8a04a1f3fff1fa07e998e86f7f7a27ae3\"\n",
        );
        let tokens = tokens.ok().unwrap();
        assert_eq!(*rights(&tokens, "Bearer 0123456789abcdef").unwrap(), Rights::all());
        let orders = rights(&tokens, "bearer 123").unwrap();
        assert!(orders.is_read_only && orders.prefixes == ["order/"]);
        for wrong in ["Bearer 1234", "Basic 123", "123", "Bearer", ""] {
            assert_eq!(rights(&tokens, wrong).unwrap_err().code(), ErrorCode::Unauthenticated);
        }
        assert!(tokens.rights(&HeaderMap::new()).is_err());
    }

    #[test]
    fn the_last_token_can_be_revoked_but_a_start_needs_one() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("tokens");
        for revoked in ["# none\n", ""] {
            std::fs::write(&path, "[[token]]\nname = \"a\"\ntoken = \"0123456789abcdef\"").unwrap();
            let tokens = Tokens::open(path.clone()).unwrap();
            let works = || rights(&tokens.get(), "Bearer 0123456789abcdef").is_ok();
            std::fs::write(&path, revoked).unwrap();
            tokens.refresh();
            assert_eq!(works(), revoked.is_empty(), "an empty file may be about to be written");
            tokens.refresh();
            assert!(!works());
            let refused = Tokens::open(path.clone()).err().unwrap();
            assert!(refused.to_string().contains("1 to 10000 entries"));
        }
    }

    #[test]
    fn a_wrong_file_is_refused_without_a_look_at_its_tokens() {
        for (text, why) in [
            ("[[token]]\nname = \"a\"", "needs either"),
            ("[[token]]\nname = \"a\"\ntoken = \"secret\"", "shorter than 16"),
            ("[[token]]\nname = \"a\"\nsha256 = \"secret\"", "64 hexadecimal"),
            ("[[token]]\nname = \"a\"\ntoken = \"secret\" 7", "line 3"),
            ("[[token]]\nname = \"a\"\nrights = \"secret\"", "unknown field"),
        ] {
            let error = parse(text).err().unwrap();
            assert!(error.contains(why) && !error.contains("secret"), "{error}");
        }
    }
}

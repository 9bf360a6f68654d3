//! The file of `--keys`, in which an operator lists the keys that Anna cannot list.

use std::collections::BTreeSet;
use std::path::Path;

/// Most keys that a warning shows.
pub const SHOWN_KEYS_MAX: usize = 10;
/// Longest key that Anna takes, in bytes.
const KEY_BYTES_MAX: usize = 32 << 10;

pub fn read_keys(file: &Path) -> std::io::Result<String> {
    std::fs::read_to_string(file).map_err(|error| {
        std::io::Error::new(error.kind(), format!("cannot read --keys {}: {error}", file.display()))
    })
}

/// The lines that are not empty. A line ends in LF, CRLF or CR.
fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.split(['\n', '\r']).filter(|line| !line.is_empty())
}

/// All keys that the file can mean. A key may contain a CR, so such a line is also taken as a whole, if it can be a key.
pub fn keys_in(text: &str) -> Vec<String> {
    let with_cr = text.lines().filter(|line| line.contains('\r') && line.len() <= KEY_BYTES_MAX);
    lines(text).chain(with_cr).flat_map(spellings).map(str::to_owned).collect()
}

#[cfg(feature = "anna")]
pub fn is_blank(text: &str) -> bool {
    text.chars().all(|letter| letter.is_whitespace() || matches!(letter, '\u{feff}' | '"'))
}

/// The keys that a line can mean. Editors and spreadsheets add spaces, quotes and a byte order mark, but a key may have them, too.
fn spellings(line: &str) -> BTreeSet<&str> {
    let unmarked = line.trim_start_matches('\u{feff}');
    let trimmed = unmarked.trim();
    [line, unmarked, trimmed, trimmed.trim_matches('"')]
        .into_iter()
        .filter(|key| !key.is_empty())
        .collect()
}

/// The lines that are among the `missing` keys in each of their spellings.
pub fn missing_lines<'a>(text: &'a str, missing: &[String]) -> Vec<&'a str> {
    let missing: BTreeSet<_> = missing.iter().map(String::as_str).collect();
    lines(text).filter(|line| spellings(line).is_subset(&missing)).collect()
}

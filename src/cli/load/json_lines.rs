//! Reads JSON lines, as `aft scan --json --values` prints them.

use std::io::{self, BufRead, Read};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::file::{BOM, Line, Lines};

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the members key and value")]
struct Entry<'a> {
    key: String,
    /// As text, so that no number loses digits.
    #[serde(borrow, default, deserialize_with = "present")]
    value: Option<&'a RawValue>,
    value_base64: Option<String>,
}

/// Tells the value `null` from a missing member.
fn present<'a, D: Deserializer<'a>>(value: D) -> Result<Option<&'a RawValue>, D::Error> {
    Deserialize::deserialize(value).map(Some)
}

pub(super) fn lines<'a>(mut text: impl BufRead + 'a, bytes_max: u64) -> Lines<'a> {
    let (mut number, mut line) = (0, Vec::new());
    let mut next = move || loop {
        line.clear();
        number += 1;
        let bytes = text.by_ref().take(bytes_max).read_until(b'\n', &mut line)? as u64;
        if bytes == 0 {
            return Ok(None);
        }
        if bytes == bytes_max && !line.ends_with(b"\n") {
            text.skip_until(b'\n')?;
            let pair = Some(Err(format!("the line has more than {bytes_max} bytes")));
            return Ok(Some(Line { number, pair, remark: None }));
        }
        // Each of several joined files may begin with a byte order mark.
        let line = line.strip_prefix(BOM).unwrap_or(&line).trim_ascii_end();
        if !line.is_empty() {
            let pair = pair_of(line);
            // Each further line of such a file would get an error of its own, and none would name the cause.
            if pair.is_err() && is_continued(line, text.fill_buf()?) {
                return Err(io::Error::other(format!(
                    "line {number}: the object spans several lines; write one object on each line, as jq -c . does"
                )));
            }
            return io::Result::Ok(Some(Line { number, pair: Some(pair), remark: None }));
        }
    };
    Box::new(std::iter::from_fn(move || next().transpose()))
}

/// Whether a line ends inside of its JSON, and the text after it does not begin as a new row does.
fn is_continued(line: &[u8], rest: &[u8]) -> bool {
    let is_unfinished = serde_json::from_slice::<IgnoredAny>(line).is_err_and(|why| why.is_eof());
    is_unfinished && matches!(rest.first(), Some(b' ' | b'\t' | b'"' | b',' | b'}' | b']'))
}

/// The cause of a parser's error in a line.
fn cause(line: &str, why: &serde_json::Error) -> String {
    let rest = line.get(why.column().saturating_sub(1)..).unwrap_or_default();
    if line.contains("}\r{") {
        "the lines end with a carriage return alone; save the file with line feeds".to_owned()
    } else if rest.starts_with("NaN") || rest.starts_with("Infinity") {
        "JSON has neither NaN nor Infinity; write null or a string instead".to_owned()
    } else {
        // The parser sees one line, so its number would mislead.
        why.to_string().replace("line 1 column", "column")
    }
}

fn pair_of(line: &[u8]) -> Result<(String, Vec<u8>), String> {
    let line = str::from_utf8(line).map_err(|_| "the line is not UTF-8; save the file as UTF-8")?;
    let unreadable = |why: serde_json::Error| cause(line, &why);
    let entry: Entry = serde_json::from_str(line).map_err(unreadable)?;
    let value = match (entry.value.map(RawValue::get), entry.value_base64) {
        (Some(text), None) if text.starts_with('"') => {
            serde_json::from_str::<String>(text).map_err(unreadable)?.into_bytes()
        }
        (Some(json), None) => json.into(),
        (None | Some("null"), Some(text)) => BASE64_STANDARD
            .decode(text)
            .map_err(|why| format!("value_base64 is no base64: {why}"))?,
        (Some(_), Some(_)) => return Err("the line has both value and value_base64".into()),
        (None, None) => {
            return Err("the line has no value; aft scan prints it with --values".into());
        }
    };
    Ok((entry.key, value))
}

//! A file as a source, in either format.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::path::Path;
use std::time::SystemTime;

use aft_client::{Change, Error, Limits};
use serde_json::json;
use xxhash_rust::xxh3::Xxh3;

use super::records::Quotes;
use super::{Checker, Format, LoadArgs, Row, Source, csv, json_lines, utf16};
use crate::cli::connect::invalid;
use crate::cli::output;

pub(super) const BOM: &[u8] = b"\xEF\xBB\xBF";
/// JSON writes one byte as up to 6 characters.
const ESCAPE_BYTES: u64 = 6;
/// Room in a row for its key and its other columns, in bytes.
const ROW_HEAD_BYTES: u64 = 1 << 20;

/// What spreadsheets write into the first cell of a row with sums.
const TOTALS: [&str; 4] = ["total", "totals", "grand total", "sum"];

/// A row of a file.
pub(super) struct Line {
    /// The number of the row's first line.
    pub(super) number: u64,
    /// The key and the value, or the fault of this row alone. `None` for a row that is no data.
    pub(super) pair: Option<Result<(String, Vec<u8>), String>>,
    /// What the user should know about the way in which the row was read.
    pub(super) remark: Option<&'static str>,
}

/// The rows of a file. After an error, no row can be read.
pub(super) type Lines<'a> = Box<dyn Iterator<Item = io::Result<Line>> + 'a>;

pub(super) struct FileSource {
    name: String,
    file: File,
    /// The length and the time of the last change, before the first read.
    state: (u64, SystemTime),
    /// `None` for JSON lines.
    table: Option<csv::Table>,
    identity: String,
    row_bytes_max: u64,
}

impl FileSource {
    pub(super) fn open(args: &LoadArgs, limits: &Limits) -> Result<Self, Error> {
        let is_input = args.source == Path::new("-");
        let name =
            if is_input { "standard input".into() } else { args.source.display().to_string() };
        let opened = if is_input { copy_of(io::stdin()) } else { seekable(&args.source) };
        let source =
            opened.and_then(utf16::in_utf8).and_then(|file| Self::of(file, &name, args, limits));
        source.map_err(|why| invalid(format!("{name}: {why}")))
    }

    fn of(file: File, name: &str, args: &LoadArgs, limits: &Limits) -> io::Result<Self> {
        let state = state_of(&file)?;
        let (key_column, value_column) = (args.key_column.as_deref(), args.value_column.as_deref());
        let has_columns = key_column.or(value_column).is_some();
        let found = format_of(text_of(&file)?.fill_buf()?)?;
        let is_empty =
            text_of(&file)?.bytes().all(|byte| byte.is_ok_and(|it| it.is_ascii_whitespace()));
        let is_named_jsonl = args.source.extension().is_some_and(|ending| {
            ending.eq_ignore_ascii_case("jsonl") || ending.eq_ignore_ascii_case("ndjson")
        });
        let table = match args.format.unwrap_or(if is_named_jsonl { Format::Jsonl } else { found })
        {
            _ if is_empty => None,
            Format::Csv | Format::Unquoted => {
                let quotes = match args.format {
                    Some(Format::Unquoted) => Quotes::Text,
                    Some(_) => Quotes::Stated,
                    None => Quotes::Assumed,
                };
                Some(csv::Table::find(|| text_of(&file), quotes, key_column, value_column)?)
            }
            Format::Jsonl if has_columns => {
                return Err(io::Error::other("JSON lines have no columns, but key and value"));
            }
            Format::Jsonl => None,
        };
        let digest = format!("{:x}", digest_of(text_of(&file)?)?);
        let identity = json!([digest, table.is_some(), key_column, value_column]).to_string();
        let row_bytes_max =
            limits.value_bytes.saturating_mul(ESCAPE_BYTES).saturating_add(ROW_HEAD_BYTES);
        Ok(Self { name: name.to_owned(), file, state, table, identity, row_bytes_max })
    }

    fn lines(&self) -> io::Result<Lines<'_>> {
        let text = text_of(&self.file)?;
        Ok(match &self.table {
            Some(table) => table.lines(text, self.row_bytes_max),
            None => json_lines::lines(text, self.row_bytes_max),
        })
    }

    fn unreadable(&self, why: &io::Error) -> Error {
        invalid(format!("{}: {why}", self.name))
    }

    /// The rows of a changed file are not checked, and the bookmark is that of the earlier content.
    fn check_unchanged(&self) -> io::Result<()> {
        match state_of(&self.file)? == self.state {
            true => Ok(()),
            false => Err(io::Error::other("the file has changed while the command ran")),
        }
    }
}

impl Source for FileSource {
    fn check(&mut self, checker: &mut Checker) -> Result<(), Error> {
        let (mut last, mut remarks) = (None, Vec::new());
        for line in self.lines().map_err(|why| self.unreadable(&why))? {
            let Line { number, pair, remark } = line.map_err(|why| self.unreadable(&why))?;
            if let Some(remark) = remark.filter(|remark| !remarks.contains(remark)) {
                output::print_error(format_args!("{}: line {number} {remark}", self.name));
                remarks.push(remark);
            }
            let Some(pair) = pair else { continue };
            let row = pair.as_ref().map(|(key, value)| (key.as_str(), value.len() as u64));
            checker.note(|| format!("{}: line {number}", self.name), row.map_err(String::as_str));
            last = pair.ok().map(|(key, _)| (number, key));
        }
        if let Some((number, key)) = last.filter(|_| self.table.is_some())
            && TOTALS.contains(&key.trim().trim_end_matches(':').to_lowercase().as_str())
        {
            output::print_error(format_args!(
                "{}: line {number} looks like a row of totals, and counts as the key {key:?}",
                self.name
            ));
        }
        Ok(())
    }

    fn identity(&self) -> String {
        self.identity.clone()
    }

    fn rows(&mut self) -> Result<Box<dyn Iterator<Item = Result<Row, Error>> + '_>, Error> {
        let source = &*self;
        let row = move |line: io::Result<Line>| -> io::Result<Option<Row>> {
            let Some(Ok((key, value))) = line?.pair else { return Ok(None) };
            source.check_unchanged()?;
            Ok(Some(Row { key, change: Change::Value(value.into()), expiry: 0 }))
        };
        let lines = source.lines().map_err(|why| source.unreadable(&why))?;
        let read = move |line| row(line).map_err(|why| source.unreadable(&why)).transpose();
        Ok(Box::new(lines.filter_map(read)))
    }
}

/// Opens a file so that it can be read twice, also if it is a pipe.
fn seekable(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    if file.metadata()?.is_file() { Ok(file) } else { copy_of(file) }
}

fn copy_of(mut input: impl Read) -> io::Result<File> {
    let mut copy = tempfile::tempfile()?;
    io::copy(&mut input, &mut copy)?;
    Ok(copy)
}

fn state_of(file: &File) -> io::Result<(u64, SystemTime)> {
    let metadata = file.metadata()?;
    Ok((metadata.len(), metadata.modified()?))
}

/// Reads a file from its beginning, without the byte order mark.
fn text_of(mut file: &File) -> io::Result<BufReader<&File>> {
    file.rewind()?;
    let mut text = BufReader::with_capacity(64 << 10, file);
    if text.fill_buf()?.starts_with(BOM) {
        text.consume(BOM.len());
    }
    Ok(text)
}

fn format_of(beginning: &[u8]) -> io::Result<Format> {
    let why = match beginning.trim_ascii_start() {
        [] | [b'{', ..] => return Ok(Format::Jsonl),
        [b'P', b'K', 3, 4, ..] | [0xD0, 0xCF, ..] => {
            "this is a workbook or an archive; save it as CSV"
        }
        [0x1F, 0x8B, ..] => "the file is compressed; unpack it first",
        [b'[', rest @ ..] if rest.trim_ascii_start().starts_with(b"{") => {
            "this is a JSON array; write one object on each line, as jq -c '.[]' does"
        }
        _ => return Ok(Format::Csv),
    };
    Err(io::Error::other(why))
}

fn digest_of(mut text: impl BufRead) -> io::Result<u128> {
    let mut digest = Xxh3::new();
    loop {
        let part = text.fill_buf()?;
        if part.is_empty() {
            return Ok(digest.digest128());
        }
        digest.update(part);
        let bytes = part.len();
        text.consume(bytes);
    }
}

//! Reads CSV as spreadsheets save it.
//!
//! Common libraries repair a quote that is never closed, and so take all later rows for one cell. This reader refuses it.

use std::io::{self, BufRead, Bytes};
use std::iter::Peekable;

use serde_json::Value;

use super::file::{Line, Lines};
use crate::cli::output;

const DELIMITERS: [u8; 4] = *b",;\t|";
/// The header is one of this number of rows at the top, without the empty ones.
const TITLE_ROWS_MAX: usize = 30;
/// The longest header or title, in bytes.
const HEADER_BYTES_MAX: u64 = 1 << 20;

/// The header of a table, and what its columns mean.
pub(super) struct Table {
    delimiter: u8,
    header_line: u64,
    /// Whether a space follows each delimiter of the header. Spaces at the beginning of a cell are then no data.
    is_spaced: bool,
    columns: Vec<String>,
    key: usize,
    /// `None` if the value is a JSON object of all other columns.
    value: Option<usize>,
}

impl Table {
    /// Finds the header: the first row with several cells that names the column of the keys.
    pub(super) fn find<R: BufRead>(
        text: impl Fn() -> io::Result<R>,
        key_column: Option<&str>,
        value_column: Option<&str>,
    ) -> io::Result<Self> {
        let key_column = key_column.unwrap_or("key");
        let mut tables = Vec::new();
        for delimiter in DELIMITERS {
            let records = Records::new(text()?, delimiter, HEADER_BYTES_MAX);
            let mut top = records.map_while(Result::ok).take(TITLE_ROWS_MAX).enumerate();
            tables.extend(top.find_map(|(titles, (header_line, cells))| {
                let cells = cells.ok()?;
                let is_spaced = cells.iter().skip(1).all(|name| name.starts_with(' '));
                let columns: Vec<_> = cells.iter().map(|name| name.trim().to_owned()).collect();
                let named = columns.iter().filter(|name| !name.is_empty()).count();
                let key = column(&columns, key_column).filter(|_| named > 1)?;
                let table = Self { delimiter, header_line, is_spaced, columns, key, value: None };
                Some((table, titles))
            }));
        }
        let Some((table, titles)) = tables.into_iter().min_by_key(|(table, _)| table.header_line)
        else {
            return Err(io::Error::other(format!(
                "no row of UTF-8 at the top is a header with the column {key_column:?} and a further column; \
                 add the line key,value, or name the column of the keys with --key-column"
            )));
        };
        let line = table.header_line;
        if titles > 0 {
            output::print_error(format_args!(
                "the header is line {line}; the rows above it are no data"
            ));
        }
        table
            .with_values(value_column)
            .map_err(|why| io::Error::other(format!("line {line}: {why}")))
    }

    fn with_values(self, value_column: Option<&str>) -> Result<Self, String> {
        let named: Vec<_> = self.columns.iter().filter(|name| !name.is_empty()).collect();
        if let Some(at) = (1..named.len()).find(|at| named[..*at].contains(&named[*at])) {
            return Err(format!("the header names the column {:?} twice", named[at]));
        }
        let value = match value_column {
            Some(name) => Some(
                column(&self.columns, name)
                    .ok_or_else(|| format!("the header has no column {name:?}, only {named:?}"))?,
            ),
            None => column(&self.columns, "value").filter(|at| named.len() == 2 && *at != self.key),
        };
        Ok(Self { value, ..self })
    }

    pub(super) fn lines<'a>(&'a self, text: impl BufRead + 'a, bytes_max: u64) -> Lines<'a> {
        let records = Records {
            skips_spaces: self.is_spaced,
            ..Records::new(text, self.delimiter, bytes_max)
        };
        let line =
            |(number, cells): Record| Line { number, pair: cells.and_then(|it| self.pair_of(it)) };
        let is_data =
            |line: &io::Result<Line>| !matches!(line, Ok(it) if it.number <= self.header_line);
        Box::new(records.map(move |record| record.map(line)).filter(is_data))
    }

    fn pair_of(&self, mut cells: Vec<String>) -> Result<(String, Vec<u8>), String> {
        let is_named = |at: &usize| self.columns.get(*at).is_some_and(|name| !name.is_empty());
        if let Some(at) = (cells.len()..self.columns.len()).find(is_named) {
            return Err(format!("the row has no cell for the column {:?}", self.columns[at]));
        }
        if let Some(at) = (0..cells.len()).find(|at| !is_named(at) && !cells[*at].is_empty()) {
            let (at, delimiter) = (at + 1, char::from(self.delimiter));
            return Err(format!(
                "cell {at} has no column; put a cell with {delimiter:?} in quotes"
            ));
        }
        if cells.iter().zip(&self.columns).all(|(cell, name)| cell.trim() == name) {
            return Err("the row repeats the header".to_owned());
        }
        let value = match self.value {
            Some(at) => cells[at].clone(),
            None => {
                let others = (0..cells.len()).filter(|at| is_named(at) && *at != self.key);
                let members =
                    others.map(|at| (self.columns[at].clone(), cells[at].as_str().into()));
                Value::Object(members.collect()).to_string()
            }
        };
        Ok((cells.swap_remove(self.key), value.into_bytes()))
    }
}

/// Finds a column by its name, or else by its name in another letter case.
fn column(columns: &[String], name: &str) -> Option<usize> {
    let in_any_case = || columns.iter().position(|it| it.to_lowercase() == name.to_lowercase());
    columns.iter().position(|it| it == name).or_else(in_any_case).filter(|_| !name.is_empty())
}

/// The number of a row's first line, and its cells or its fault.
type Record = (u64, Result<Vec<String>, String>);

/// The rows of a text, without the empty ones.
struct Records<R: BufRead> {
    bytes: Peekable<Bytes<R>>,
    delimiter: u8,
    bytes_max: u64,
    /// Whether spaces after a delimiter are left out.
    skips_spaces: bool,
    /// The number of the line that the next byte is in.
    line: u64,
}

#[derive(Clone, Copy, PartialEq)]
enum Place {
    CellStart,
    Plain,
    Quoted,
    AfterQuote,
}

impl<R: BufRead> Records<R> {
    fn new(text: R, delimiter: u8, bytes_max: u64) -> Self {
        Self { bytes: text.bytes().peekable(), delimiter, bytes_max, skips_spaces: false, line: 1 }
    }

    /// Reads a row. A fault that hides where the next row begins is an error.
    fn record(&mut self) -> io::Result<Record> {
        let first_line = self.line;
        let fatal = |why: &str| Err(io::Error::other(format!("line {first_line}: {why}")));
        let (mut cells, mut cell, mut place) = (Vec::new(), Vec::new(), Place::CellStart);
        let mut fault = None;
        for count in 0.. {
            let byte = self.bytes.next().transpose()?;
            let ends_line = byte == Some(b'\n')
                || (byte == Some(b'\r') && !matches!(self.bytes.peek(), Some(Ok(b'\n'))));
            self.line += u64::from(ends_line);
            // An empty cell takes memory, too.
            if count + (cells.len() * size_of::<String>()) as u64 > self.bytes_max {
                return fatal("the row is too long, or a quote is never closed");
            }
            place = match (place, byte) {
                (Place::Quoted, None) => return fatal("a quote is never closed"),
                (Place::Quoted, Some(b'"')) => Place::AfterQuote,
                (Place::Quoted, Some(byte)) | (Place::AfterQuote, Some(byte @ b'"')) => {
                    cell.push(byte);
                    Place::Quoted
                }
                (_, None) => break,
                _ if ends_line => break,
                (_, Some(b'\r')) => place,
                (_, Some(byte)) if byte == self.delimiter => {
                    cells.push(std::mem::take(&mut cell));
                    Place::CellStart
                }
                (Place::CellStart, Some(b' ')) if self.skips_spaces && !cells.is_empty() => place,
                (Place::CellStart, Some(b'"')) => Place::Quoted,
                (Place::AfterQuote, _) if self.line > first_line => {
                    return fatal("a quote is not closed where its cell ends");
                }
                (_, Some(byte)) => {
                    if place == Place::AfterQuote {
                        fault = Some("text follows a closing quote; write a quote in a cell twice");
                    }
                    cell.push(byte);
                    Place::Plain
                }
            };
        }
        cells.push(cell);
        let texts = cells.into_iter().map(String::from_utf8).collect::<Result<_, _>>();
        let texts = texts.map_err(|_| "the row is not UTF-8; save the file as CSV UTF-8");
        Ok((first_line, fault.map_or(texts, Err).map_err(str::to_owned)))
    }
}

impl<R: BufRead> Iterator for Records<R> {
    type Item = io::Result<Record>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            self.bytes.peek()?;
            match self.record() {
                Ok((_, Ok(cells))) if cells.iter().all(|cell| cell.trim().is_empty()) => {}
                record => return Some(record),
            }
        }
    }
}

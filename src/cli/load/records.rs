//! Splits the text of a table into rows and cells.
//!
//! Common libraries repair a quote that is never closed, and so take all later rows for one cell. This reader refuses it.

use std::io::{self, BufRead, Bytes};
use std::iter::Peekable;

use super::file::BOM;

const BOM_BYTES: u64 = BOM.len() as u64;
/// The remedy for a table whose writer knows no quotes.
pub(super) const IF_TEXT: &str = "if quotes are ordinary text in this file, add --format unquoted";

/// What a quote at the beginning of a cell means.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Quotes {
    /// The quote is a part of the cell.
    Text,
    /// The quote encloses the cell, as the user has said.
    Stated,
    /// The quote probably encloses the cell.
    Assumed,
}

/// A row of a table.
pub(super) struct Record {
    /// The number of the row's first line.
    pub(super) number: u64,
    /// The cells, or the fault of this row alone.
    pub(super) cells: Result<Vec<String>, String>,
    /// Whether the row begins with a byte order mark, as the first row of a joined file does.
    pub(super) has_mark: bool,
}

/// The rows of a text, without the empty ones.
pub(super) struct Records<R: BufRead> {
    bytes: Peekable<Bytes<R>>,
    delimiter: u8,
    quotes: Quotes,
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
    pub(super) fn new(text: R, delimiter: u8, quotes: Quotes, bytes_max: u64) -> Self {
        Self {
            bytes: text.bytes().peekable(),
            delimiter,
            quotes,
            bytes_max,
            skips_spaces: false,
            line: 1,
        }
    }

    pub(super) fn skipping_spaces(self, skips_spaces: bool) -> Self {
        Self { skips_spaces, ..self }
    }

    /// Reads a row. A fault that hides where the next row begins is an error.
    fn record(&mut self) -> io::Result<Record> {
        let first_line = self.line;
        let fatal =
            |why: &str| Err(io::Error::other(format!("line {first_line}: {why}; {IF_TEXT}")));
        let (mut cells, mut cell, mut place) = (Vec::new(), Vec::new(), Place::CellStart);
        let (mut fault, mut has_mark) = (None, false);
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
                (Place::CellStart, Some(b'"')) if self.quotes != Quotes::Text => Place::Quoted,
                (Place::AfterQuote, _) if self.line > first_line => {
                    return fatal("a quote is not closed where its cell ends");
                }
                (_, Some(byte)) => {
                    if place == Place::AfterQuote {
                        fault = Some(format!(
                            "text follows a closing quote; write a quote in a cell twice, or {IF_TEXT}"
                        ));
                    }
                    cell.push(byte);
                    Place::Plain
                }
            };
            if count + 1 == BOM_BYTES && cell == BOM {
                cell.clear();
                (place, has_mark) = (Place::CellStart, true);
            }
        }
        cells.push(cell);
        let texts = cells.into_iter().map(String::from_utf8).collect::<Result<_, _>>();
        let texts =
            texts.map_err(|_| "the row is not UTF-8; save the file as CSV UTF-8".to_owned());
        Ok(Record { number: first_line, cells: fault.map_or(texts, Err), has_mark })
    }
}

impl<R: BufRead> Iterator for Records<R> {
    type Item = io::Result<Record>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            self.bytes.peek()?;
            match self.record() {
                Ok(Record { cells: Ok(cells), .. })
                    if cells.iter().all(|cell| cell.trim().is_empty()) => {}
                record => return Some(record),
            }
        }
    }
}

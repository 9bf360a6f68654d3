//! Reads tables as spreadsheets, databases, pandas and R save them: finds the header, and makes keys and values of the rows.

use std::io::{self, BufRead};

use serde_json::Value;

use super::file::{Line, Lines};
use super::records::{IF_TEXT, Quotes, Record, Records};
use crate::cli::output;

const DELIMITERS: [u8; 4] = *b",;\t|";
/// Many programs write tables with these delimiters without quoting, so a quote may be text.
const OFTEN_UNQUOTED: [u8; 2] = *b"\t|";
/// The header is one of this number of rows at the top, without the empty ones.
const TITLE_ROWS_MAX: usize = 30;
/// The longest header or title, in bytes.
const HEADER_BYTES_MAX: u64 = 1 << 20;

/// The header of a table, and what its columns mean.
pub(super) struct Table {
    delimiter: u8,
    quotes: Quotes,
    /// The rows above the header.
    titles: Vec<Vec<String>>,
    header_line: u64,
    /// Whether a space follows each delimiter of the header. Spaces at the beginning of a cell are then no data.
    is_spaced: bool,
    columns: Vec<String>,
    /// Number of columns without a name before the first named one. pandas and R write their row labels there.
    labels: usize,
    key: usize,
    /// `None` if the value is a JSON object of all other columns.
    value: Option<usize>,
}

impl Table {
    /// Finds the header: the first row with several cells that names the column of the keys.
    pub(super) fn find<R: BufRead>(
        text: impl Fn() -> io::Result<R>,
        quotes: Quotes,
        key_column: Option<&str>,
        value_column: Option<&str>,
    ) -> io::Result<Self> {
        let key_column = key_column.unwrap_or("key");
        let mut tables = Vec::new();
        for delimiter in DELIMITERS {
            let records = Records::new(text()?, delimiter, quotes, HEADER_BYTES_MAX);
            let top = records.map_while(Result::ok).take(TITLE_ROWS_MAX);
            tables.extend(Self::find_in(top, delimiter, quotes, key_column));
        }
        let Some(table) = tables.into_iter().min_by_key(|table| table.header_line) else {
            return Err(io::Error::other(format!(
                "no row of UTF-8 at the top is a header with the column {key_column:?} and a further column; \
                 add the line key,value, or name the column of the keys with --key-column"
            )));
        };
        let line = table.header_line;
        if !table.titles.is_empty() {
            output::print_error(format_args!(
                "the header is line {line}; the rows above it are no data"
            ));
        }
        table
            .with_values(value_column)
            .map_err(|why| io::Error::other(format!("line {line}: {why}")))
    }

    fn find_in(
        top: impl Iterator<Item = Record>,
        delimiter: u8,
        quotes: Quotes,
        key_column: &str,
    ) -> Option<Self> {
        let mut titles = Vec::new();
        for Record { number: header_line, cells, .. } in top {
            let cells = cells.unwrap_or_default();
            let is_spaced = cells.iter().skip(1).all(|name| name.starts_with(' '));
            let columns: Vec<_> = cells.iter().map(|name| name.trim().to_owned()).collect();
            let labels = columns.iter().take_while(|name| name.is_empty()).count();
            let key = match key_column {
                "" => (labels > 0).then_some(0),
                name => column(&columns, name),
            };
            let has_other = |key: &usize| {
                columns.iter().enumerate().any(|(at, name)| at != *key && !name.is_empty())
            };
            match key.filter(has_other) {
                Some(key) => {
                    return Some(Self {
                        delimiter,
                        quotes,
                        titles,
                        header_line,
                        is_spaced,
                        columns,
                        labels,
                        key,
                        value: None,
                    });
                }
                None => titles.push(cells),
            }
        }
        None
    }

    fn with_values(self, value_column: Option<&str>) -> Result<Self, String> {
        let named: Vec<_> = self.columns.iter().filter(|name| !name.is_empty()).collect();
        if let Some(at) = (1..named.len()).find(|at| named[..*at].contains(&named[*at])) {
            return Err(format!("the header names the column {:?} twice", named[at]));
        }
        let others = named.len() - usize::from(self.key >= self.labels);
        let value = match value_column {
            Some(name) => Some(
                column(&self.columns, name)
                    .ok_or_else(|| format!("the header has no column {name:?}, only {named:?}"))?,
            ),
            None => column(&self.columns, "value").filter(|at| others == 1 && *at != self.key),
        };
        Ok(Self { value, ..self })
    }

    pub(super) fn lines<'a>(&'a self, text: impl BufRead + 'a, bytes_max: u64) -> Lines<'a> {
        let records = Records::new(text, self.delimiter, self.quotes, bytes_max)
            .skipping_spaces(self.is_spaced);
        let is_below = |record: &io::Result<Record>| !matches!(record, Ok(it) if it.number <= self.header_line);
        Box::new(records.filter(is_below).map(|record| self.line_of(record?)))
    }

    /// A fault that would change the meaning of other rows is an error.
    fn line_of(&self, Record { number, cells, has_mark }: Record) -> io::Result<Line> {
        let fatal = |why: &str| Err(io::Error::other(format!("line {number}: {why}")));
        let cells = match cells {
            Ok(cells) => cells,
            Err(why) => return Ok(Line { number, pair: Some(Err(why)), remark: None }),
        };
        if self.is_header(&cells) || self.titles.contains(&cells) {
            return Ok(Line {
                number,
                pair: None,
                remark: Some("repeats the header or a title; such rows are no data"),
            });
        }
        if self.is_other_header(&cells, has_mark) {
            return fatal(
                "another header begins a table with other columns; load the tables one by one",
            );
        }
        let may_hold_rows = cells.iter().any(|cell| self.may_hold_rows(cell));
        if may_hold_rows && self.quotes == Quotes::Assumed {
            return fatal(&format!(
                "a cell in quotes seems to hold further rows; {IF_TEXT}, and otherwise --format csv"
            ));
        }
        let remark = self.remark_on(&cells, may_hold_rows);
        Ok(Line { number, pair: Some(self.pair_of(cells)), remark })
    }

    fn is_header(&self, cells: &[String]) -> bool {
        let name = |names: &[String], at: usize| {
            names.get(at).map(|name| name.trim().to_lowercase()).unwrap_or_default()
        };
        (0..cells.len().max(self.columns.len()))
            .all(|at| name(cells, at) == name(&self.columns, at))
    }

    /// Whether a row names the column of the keys, and either begins a file or names a further column.
    fn is_other_header(&self, cells: &[String], has_mark: bool) -> bool {
        let mut named = cells
            .iter()
            .filter_map(|cell| self.columns.iter().position(|name| is_name(cell, name)));
        named.clone().any(|at| at == self.key) && (has_mark || named.any(|at| at != self.key))
    }

    /// Whether a cell may be what lies between a stray quote and a quote in a later row.
    fn may_hold_rows(&self, cell: &str) -> bool {
        OFTEN_UNQUOTED.contains(&self.delimiter)
            && cell.contains(['\n', '\r'])
            && cell.contains(char::from(self.delimiter))
    }

    /// Whether a cell has exactly the delimiters of whole rows. Addresses may look so, too.
    fn has_shape_of_rows(&self, cell: &str) -> bool {
        let rows = cell.matches('\n').count();
        rows > 0
            && cell.matches(char::from(self.delimiter)).count() == rows * (self.columns.len() - 1)
    }

    fn remark_on(&self, cells: &[String], may_hold_rows: bool) -> Option<&'static str> {
        let is_left_out = |(at, cell): (usize, &String)| at != self.key && !cell.is_empty();
        if may_hold_rows || cells.iter().any(|cell| self.has_shape_of_rows(cell)) {
            Some("has a cell in quotes that seems to hold further rows")
        } else if cells.get(self.key).is_some_and(|key| is_name(key, &self.columns[self.key])) {
            Some("looks like a header, and counts as a key")
        } else if self.value.is_none()
            && cells.iter().take(self.labels).enumerate().any(is_left_out)
        {
            Some("has a row label in a column without a name; values leave such labels out")
        } else {
            None
        }
    }

    fn pair_of(&self, mut cells: Vec<String>) -> Result<(String, Vec<u8>), String> {
        let is_named = |at: &usize| self.columns.get(*at).is_some_and(|name| !name.is_empty());
        if let Some(at) = (cells.len()..self.columns.len()).find(is_named) {
            return Err(format!("the row has no cell for the column {:?}", self.columns[at]));
        }
        if let Some(at) =
            (self.labels..cells.len()).find(|at| !is_named(at) && !cells[*at].is_empty())
        {
            let (at, delimiter) = (at + 1, char::from(self.delimiter));
            return Err(format!(
                "cell {at} has no column; put a cell with {delimiter:?} in quotes"
            ));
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

/// Whether a cell is the name of a column.
fn is_name(cell: &str, name: &str) -> bool {
    !name.is_empty() && cell.trim().eq_ignore_ascii_case(name)
}

//! Numbers, times and tables as text for people.

use std::time::{Duration, UNIX_EPOCH};

/// A longer cell does not make its column wider, in characters.
const PADDED_MAX: usize = 200;

/// Text for one line of a terminal. Stored bytes must not begin a line or move the cursor.
pub(super) fn escaped(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if c.is_control() || c == '\\' {
                text.extend(c.escape_default());
            } else {
                text.push(c);
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

/// A duration with two or three digits, such as `850 µs` or `12 s`.
pub(super) fn duration(seconds: f64) -> String {
    let units = [(3_600.0, "h"), (60.0, "min"), (1.0, "s"), (1e-3, "ms"), (1e-6, "µs")];
    match units.into_iter().find(|(unit, _)| seconds >= *unit) {
        Some((unit, name)) => format!("{} {name}", number(seconds / unit)),
        None => "0 ms".into(),
    }
}

/// A duration in milliseconds, as [`duration`] shows it.
pub(super) fn millis(ms: u64) -> String {
    duration(ms as f64 / 1_000.0)
}

/// A number with one decimal if it is small and no whole number.
pub(super) fn number(value: f64) -> String {
    let text = if value < 10.0 { format!("{value:.1}") } else { format!("{value:.0}") };
    text.trim_end_matches(".0").to_owned()
}

/// A count, with a plus sign if it is a lower bound above 0.
pub(super) fn at_least(count: u64, is_lower_bound: bool) -> String {
    format!("{count}{}", if is_lower_bound && count > 0 { "+" } else { "" })
}

/// A size such as `1.5 MiB`.
pub(super) fn bytes(count: u64) -> String {
    bytesize::ByteSize(count).to_string()
}

/// A time in nanoseconds since the Unix epoch, in UTC.
pub(super) fn time(ns: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_nanos(ns)).to_string()
}

/// Rows with aligned columns. The cells may hold texts of clients, so they are escaped.
pub(super) fn table<const N: usize>(rows: impl IntoIterator<Item = [String; N]>) -> String {
    let rows = rows.into_iter().map(|row| row.map(|cell| escaped(cell.as_bytes())));
    let rows: Vec<_> = rows.collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let widths: [usize; N] =
        std::array::from_fn(|column| width(column).unwrap_or(0).min(PADDED_MAX));
    let line = |row: &[String; N]| {
        let cells = row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}  "));
        format!("{}\n", cells.collect::<String>().trim_end())
    };
    rows.iter().map(line).collect()
}

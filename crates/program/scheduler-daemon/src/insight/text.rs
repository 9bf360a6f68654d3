//! Text for a terminal. The text of users stays on its line, and controls nothing.

use aft_scheduler::Outcome;

use super::facts::{CallFacts, Found};
use super::tables::{self, Table};

/// Escapes the characters that would break a line, control a terminal or hide other characters.
pub(crate) fn printable(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() || changes_layout(character) {
            shown.extend(character.escape_default());
        } else {
            shown.push(character);
        }
    }
    shown
}

/// The invisible characters that break a line or turn the direction of writing. Many scripts need their other invisible ones.
fn changes_layout(character: char) -> bool {
    matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

pub(crate) fn of_tables(tables: &[Table]) -> String {
    tables.iter().map(|table| lines(table).join("\n")).collect::<Vec<_>>().join("\n\n")
}

pub(crate) fn of_found(found: &Found) -> String {
    let stories = of_tables(&tables::of_calls(&found.calls));
    let shown = found.calls.len();
    if found.matches > shown {
        return format!("{stories}\n\nThese are the latest {shown} of {} calls.", found.matches);
    }
    stories
}

fn lines(table: &Table) -> Vec<String> {
    let title = printable(&table.title);
    if table.rows.is_empty() {
        return vec![title + ": none"];
    }
    let mut rows: Vec<Vec<String>> = Vec::new();
    if !table.headings.is_empty() {
        rows.push(table.headings.iter().copied().map(str::to_owned).collect());
    }
    rows.extend(table.rows.iter().map(|row| row.iter().map(|cell| printable(cell)).collect()));
    let mut lines = vec![title];
    lines.extend(aligned(&rows));
    if let Some(traceback) = &table.traceback {
        lines.push(String::new());
        lines.extend(traceback.lines().map(|line| format!("  {}", printable(line))));
    }
    lines
}

/// All rows have the same number of cells.
fn aligned(rows: &[Vec<String>]) -> Vec<String> {
    let columns = rows.first().map_or(0, Vec::len);
    let width_of = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let widths: Vec<usize> = (0..columns).filter_map(width_of).collect();
    let line_of = |row: &Vec<String>| {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&widths) {
            line.push_str("  ");
            line.push_str(cell);
            // A width in a format string has only 16 bits.
            line.extend(std::iter::repeat_n(' ', width - cell.chars().count()));
        }
        line.trim_end().to_owned()
    };
    rows.iter().map(line_of).collect()
}

/// Says what has come of an order to cancel this call.
pub(crate) fn verdict(call: &CallFacts) -> String {
    const CANCELLED: &str = "is cancelled, and its caller gets an error that says so";
    let error = call.error.as_ref().map_or("", |error| &error.text);
    let verdict = match call.outcome {
        Some(Outcome::Cancelled) if call.is_continuation => {
            &format!("{CANCELLED}; it is a continuation, and the DAG before it has committed")
        }
        Some(Outcome::Cancelled) => CANCELLED,
        Some(Outcome::Succeeded) => "has committed, so it cannot be cancelled",
        Some(Outcome::Failed) => &format!("has already failed: {error}"),
        Some(Outcome::Unknown) => "has already answered its caller, and may have committed",
        None => {
            "may have committed, or may still commit; the scheduler ends it if it turns out that it has not"
        }
    };
    printable(&format!("the call {} of '{}' {verdict}", call.id, call.name.name))
}

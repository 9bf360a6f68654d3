//! The scheduler's page. It has no script, and all text passes through [`escaped`].

use std::net::IpAddr;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::facts::{Found, Overview};
use super::tables::{self, CALL, NOT_FOUND, Table};
use super::text::printable;

/// Even if some text were not escaped, the browser would load and run nothing.
pub(crate) const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; img-src data:; form-action 'self'; \
                                 base-uri 'none'; frame-ancestors 'none'";
const STYLE: &str = include_str!("page.css");
const ESCAPED_IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-');

pub(crate) fn of_overview(overview: &Overview) -> String {
    page(&overview.scheduler, "", &sections(&tables::of_overview(overview)))
}

/// Shows the calls that a name has found.
pub(crate) fn of_found(scheduler: IpAddr, name: &str, found: &Found) -> String {
    let content = if found.calls.is_empty() {
        format!("<section><p>{}</p></section>", escaped(NOT_FOUND))
    } else {
        sections(&tables::of_calls(&found.calls))
    };
    page(&scheduler.to_string(), name, &content)
}

fn page(scheduler: &str, name: &str, content: &str) -> String {
    let scheduler = escaped(scheduler);
    let name = escaped(name);
    format!(
        r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>aft: calls</title>
<link rel="icon" href="data:,">
<style>{STYLE}</style>
<header>
  <h1><b>aft</b> calls at the scheduler {scheduler}</h1>
  <a href="/">All calls</a>
  <form action="/">
    <label>Id, client_id or output key <input name="call" value="{name}" required></label>
    <button>Look up call</button>
  </form>
</header>
<main>
{content}</main>
"#
    )
}

fn sections(tables: &[Table]) -> String {
    tables.iter().map(section).collect()
}

fn section(table: &Table) -> String {
    let title = escaped(&table.title);
    let rows = if table.rows.is_empty() { "<p>None</p>".to_owned() } else { grid(table) };
    let traceback = table.traceback.as_deref().map(preformatted).unwrap_or_default();
    format!("<section tabindex=\"0\"><h2>{title}</h2>{rows}{traceback}</section>\n")
}

fn grid(table: &Table) -> String {
    let mut rows: Vec<String> = Vec::new();
    if !table.headings.is_empty() {
        rows.push(table.headings.iter().map(|heading| format!("<th>{heading}</th>")).collect());
    }
    for row in &table.rows {
        let cells = row.iter().enumerate().map(|(column, text)| cell(table, column, text));
        rows.push(cells.collect());
    }
    format!("<table><tr>{}</tr></table>", rows.join("</tr><tr>"))
}

fn cell(table: &Table, column: usize, text: &str) -> String {
    let content = escaped(text);
    match table.headings.get(column) {
        None if column == 0 => format!("<th scope=\"row\">{content}</th>"),
        Some(&CALL) if !text.is_empty() => {
            let id = utf8_percent_encode(text, ESCAPED_IN_QUERY);
            format!("<td><a href=\"/?call={id}\">{content}</a></td>")
        }
        _ => format!("<td>{content}</td>"),
    }
}

fn preformatted(text: &str) -> String {
    format!("<pre>{}</pre>", text.lines().map(escaped).collect::<Vec<_>>().join("\n"))
}

/// For the content of an element, and for an attribute in double quotes.
fn escaped(text: &str) -> String {
    printable(text)
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}

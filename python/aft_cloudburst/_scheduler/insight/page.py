"""The scheduler's page. It has no script, and all text passes through `_text`."""

import html
import urllib.parse
from typing import Any, Dict, Iterator, Sequence

from ..._protocol import call_views
from ..._protocol.call_views import Table
from ..._protocol.log_lines import printable

#: Even if some text were not escaped, the browser would load and run nothing.
POLICY = (
    "default-src 'none'; style-src 'unsafe-inline'; img-src data:; form-action 'self'; "
    "base-uri 'none'; frame-ancestors 'none'"
)
#: The colours and measures follow the sidecar's page. The blue is darker, so that a link on the
#: grey background has the contrast that WCAG asks for.
_STYLE = """
:root {
  color-scheme: light dark;
  --page: #f3f5f8; --card: #fff; --line: #dde2ea; --text: #182130; --muted: #556173;
  --blue: #2563d4; --grey: #98a3b3;
}
@media (prefers-color-scheme: dark) {
  :root {
    --page: #0e131b; --card: #161d28; --line: #2a3444; --text: #e6ebf2; --muted: #9aa7b8;
    --blue: #5c9dff; --grey: #66748a;
  }
}
* { box-sizing: border-box; }
body {
  max-width: 90rem; margin: 0 auto; padding: 1rem; background: var(--page); color: var(--text);
  font: 0.9rem/1.4 system-ui, sans-serif; font-variant-numeric: tabular-nums;
}
h1, h2, p { margin: 0; }
h1 { font-size: 1.35rem; font-weight: 500; }
h1 b, a { color: var(--blue); }
h1 b { font-weight: 800; }
h2 { margin-bottom: 0.5rem; font-size: 0.95rem; overflow-wrap: anywhere; }
header, form { display: flex; flex-wrap: wrap; align-items: center; gap: 0.5rem 1rem; }
header { margin-bottom: 1rem; }
form { margin-left: auto; }
button, input {
  min-height: 2.25rem; padding: 0 0.75rem; border: 1px solid var(--grey); border-radius: 0.4rem;
  background: var(--card); color: var(--text); font: inherit;
}
main { display: grid; grid-template-columns: minmax(0, 1fr); gap: 0.75rem; }
section {
  padding: 0.75rem 1rem; border: 1px solid var(--line); border-radius: 0.6rem;
  background: var(--card); overflow-x: auto;
}
table { width: 100%; border-collapse: collapse; }
th, td { padding: 0.25rem 1rem 0.25rem 0; text-align: left; vertical-align: top; }
th, label, p { color: var(--muted); }
th { font-size: 0.8rem; font-weight: 500; white-space: nowrap; }
th[scope="row"] { width: 7rem; }
td { border-top: 1px solid var(--line); overflow-wrap: break-word; }
td a, pre { font: 0.8rem/1.6 ui-monospace, monospace; }
td a { white-space: nowrap; }
pre { margin: 0.5rem 0 0; white-space: pre-wrap; overflow-wrap: anywhere; }
"""
_PAGE = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>aft: calls</title>
<link rel="icon" href="data:,">
<style>{style}</style>
<header>
  <h1><b>aft</b> calls at the scheduler {scheduler}</h1>
  <a href="/">All calls</a>
  <form action="/">
    <label>Id, client_id or output key <input name="call" value="{name}" required></label>
    <button>Look up call</button>
  </form>
</header>
<main>
{sections}
</main>
"""


def of_overview(overview: Dict[str, Any]) -> str:
    """Show all calls."""
    return _page(overview["scheduler"], "", "\n".join(map(_section, call_views.of_overview(overview))))


def of_stories(scheduler: str, name: str, found: Dict[str, Any]) -> str:
    """Show the calls that a name has found."""
    tables = [table for story in found["calls"] for table in call_views.of_story(story)]
    sections = "\n".join(map(_section, tables))
    return _page(scheduler, name, sections or f"<section><p>{_text(call_views.NOT_FOUND)}</p></section>")


def _page(scheduler: str, name: str, sections: str) -> str:
    return _PAGE.format(style=_STYLE, scheduler=_text(scheduler), name=_text(name), sections=sections)


def _section(table: Table) -> str:
    rows = f"<table>{''.join(_rows(table))}</table>" if table.rows else "<p>None</p>"
    lines = "\n".join(map(_text, table.traceback.split("\n")))
    traceback = f"<pre>{lines}</pre>" if lines else ""
    return f'<section tabindex="0"><h2>{_text(table.title)}</h2>{rows}{traceback}</section>'


def _rows(table: Table) -> Iterator[str]:
    if not table.headings:
        for name, value in table.rows:
            yield f'<tr><th scope="row">{_text(name)}</th><td>{_text(value)}</td></tr>'
        return
    yield f"<tr>{''.join(f'<th>{_text(heading)}</th>' for heading in table.headings)}</tr>"
    for row in table.rows:
        yield f"<tr>{''.join(_cells(table.headings, row))}</tr>"


def _cells(headings: Sequence[str], row: Sequence[str]) -> Iterator[str]:
    for heading, cell in zip(headings, row):
        content = _text(cell)
        if heading == call_views.CALL and cell:
            content = f'<a href="/?call={urllib.parse.quote(cell, safe="")}">{content}</a>'
        yield f"<td>{content}</td>"


def _text(text: str) -> str:
    return html.escape(printable(text))

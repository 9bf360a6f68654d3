"""Lets MkDocs build the site from the Markdown files where they are in the repository.

A page has the same path in the site as in the repository, so its links work in both. A link to another
file of the repository leads to a page that shows the file.
"""

from __future__ import annotations

import logging
import os
import posixpath
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files, InclusionLevel
from mkdocs.structure.pages import Page
from mkdocs.utils import get_relative_url
from pymdownx.slugs import slugify  # type: ignore[import-untyped]
from pymdownx.superfences import fence_code_format  # type: ignore[import-untyped]

ROOT = Path(__file__).parents[2]
# The navigation must have each of these files.
PAGES = ("*.md", "docs/**/*.md", "python/*.md", "examples/*/*.md", "cluster/**/*.md")
PICTURES = (".svg", ".png", ".jpg", ".gif", ".webp")
# The program that draws the diagrams. scripts/checks/site names its file; the theme would download it.
MERMAID = "assets/javascripts/mermaid.min.js"
# The path in a link to a file of the repository.
LINK = re.compile(r"(?<=\]\()(?![a-z]+:)[^)#\s]+")
LANGUAGES = {".py": "python", ".rs": "rust", ".proto": "protobuf"}

log = logging.getLogger("mkdocs.hooks")


def on_config(config: MkDocsConfig) -> None:
    """Sets the options that are functions."""
    # The anchors of headings are those of GitHub.
    config.mdx_configs["toc"]["slugify"] = slugify(case="lower")
    diagrams = {"name": "mermaid", "class": "mermaid", "format": fence_code_format}
    config.mdx_configs["pymdownx.superfences"] = {"custom_fences": [diagrams]}


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Adds the pages, and all files that they link to."""
    pages = sorted(path for pattern in PAGES for path in ROOT.glob(pattern))
    linked = {target for page in pages for target in _targets(page)}
    for path in pages + sorted(path for path in linked if path.suffix in PICTURES):
        files.append(File(_name(path), str(ROOT), config.site_dir, config.use_directory_urls))
    for path in sorted(filter(_is_source, linked)):
        name, text = _source_page(_name(path)), _show(path)
        files.append(File.generated(config, name, content=text, inclusion=InclusionLevel.NOT_IN_NAV))
    files.append(File.generated(config, MERMAID, abs_src_path=os.environ["MERMAID_JS"]))


def on_page_markdown(markdown: str, page: Page, **_: Any) -> str:
    """Adapts the lists, and points the links to source files at the pages that show these files."""
    if page.file.generated_by:
        return markdown
    folder = posixpath.dirname(page.file.src_uri)

    def relink(link: re.Match[str]) -> str:
        target = _resolve(ROOT / folder, link[0])
        if not _is_source(target):
            return link[0]
        return posixpath.relpath(_source_page(_name(target)), folder or ".")

    return LINK.sub(relink, "\n".join(_with_plain_lists(markdown)))


def on_page_content(html: str, page: Page, **_: Any) -> str:
    """Names the parts that site.css styles, and loads the program for diagrams where a page has one."""
    html = re.sub(r"<code>(?=--[\w-]+</code>)", '<code class="option">', html)
    html = re.sub(r"<td>(.*)</td>", _cell, html)
    if 'class="mermaid"' in html:
        html += f'<script src="{get_relative_url(MERMAID, page.url)}"></script>'
    return html


def on_post_page(output: str, page: Page, **_: Any) -> None:
    """Fails the build if a page would load something from another host."""
    loads = (
        r'<(?:script|img|iframe|link(?! rel="canonical"))\b[^>]*\b(?:src|href)="((?:https?:)?//[^"]*)'
    )
    for url in re.findall(loads, output):
        log.warning("%s loads %s: put the file into the repository", page.file.src_uri, url)


def _cell(cell: re.Match[str]) -> str:
    # On GitHub, `\|` in a table is a bar, also in code.
    content = cell[1].replace("\\|", "|")
    is_long = len(re.sub("<.*?>", "", content)) > 100
    return f'<td class="long">{content}</td>' if is_long else f"<td>{content}</td>"


def _with_plain_lists(markdown: str) -> Iterator[str]:
    """The lines of a page, with four spaces for each level of a list, and an empty line before items.

    Python-Markdown needs this form. On GitHub, the parts of an item are indented as far as its text.
    """
    columns: list[int] = []  # Where the text of each open item begins.
    is_code = False
    for line in markdown.splitlines():
        indent = len(line) - len(line.lstrip())
        while line.strip() and columns and indent < columns[-1]:
            columns.pop()
        item = None if is_code else re.match(r" *(?:[-*]|\d+\.) +", line)
        if item:
            yield ""
        yield "    " * len(columns) + line[columns[-1] if columns else 0 :]
        if item:
            columns.append(item.end())
        is_code ^= line.lstrip().startswith("```")


def _name(path: Path) -> str:
    return path.relative_to(ROOT).as_posix()


def _resolve(folder: Path, link: str) -> Path:
    return Path(os.path.normpath(folder / link))


def _targets(page: Path) -> Iterator[Path]:
    """The files and folders that a page links to. MkDocs reports the links to missing ones."""
    for link in LINK.findall(page.read_text()):
        target = _resolve(page.parent, link)
        if target.exists() and target.is_relative_to(ROOT):
            yield target
            if target.is_dir():
                yield from _contents(target)


def _contents(folder: Path) -> list[Path]:
    return sorted(path for path in folder.iterdir() if path.is_file())


def _is_source(path: Path) -> bool:
    return path.exists() and path.is_relative_to(ROOT) and path.suffix not in (".md", *PICTURES)


def _source_page(name: str) -> str:
    return f"source/{name}.md"


def _show(path: Path) -> str:
    """A page with the text of a file, or with the list of the files in a folder."""
    head = f"---\nsearch: {{exclude: true}}\nhide: [navigation, toc]\n---\n# `{_name(path)}`\n\n"
    if path.is_dir():
        names = (one.name for one in _contents(path) if _is_source(one))
        return head + "".join(f"- [`{name}`]({path.name}/{name}.md)\n" for name in names)
    language = LANGUAGES.get(path.suffix) or path.suffix.removeprefix(".") or "text"
    return f"{head}``````{language}\n{path.read_text()}``````\n"

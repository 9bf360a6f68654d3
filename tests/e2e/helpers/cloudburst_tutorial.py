"""The files that a reader of Cloudburst's tutorial saves."""

from __future__ import annotations

import re

from pages import Block, blocks_of

PAGE = "docs/cloudburst.md"


def path_of(block: Block) -> str | None:
    """Where in the project a block belongs, if its first line says so."""
    found = re.match(r"# (\w+/\w+\.py)\n", block.text)
    return found[1] if found else None


def file(path: str) -> str:
    (text,) = (block.text for block in blocks_of(PAGE) if path_of(block) == path)
    return text


def as_one_program() -> str:
    """A script that deploys the shop and sells its twelve lamps. It prints two lines."""
    deploy = file("shop/deploy.py").replace("from shop.sales import charge, ship\n", "")
    return file("shop/sales.py") + deploy + file("scripts/sell.py")

"""The manual's table names what each client has, and says "no" only to what it lacks.

`test_differential.py` shows that the clients also behave alike.
"""

from __future__ import annotations

import inspect
import re

import aft
import pytest
from aft.aio import AsyncClient, AsyncTransaction

from pages import ROOT, prose_of
from surface import crates

COLUMNS = ["python", "typescript", "rust"]
TABLE, _ = prose_of("docs/clients.md").split("\n## ", 1)
ROWS = [line.strip("| ").split(" | ") for line in TABLE.splitlines() if "| `" in line]


def of_python(client: type, transaction: type) -> set[str]:
    methods = {f"client.{name}" for name in dir(client)} | {f"txn.{name}" for name in dir(transaction)}
    methods |= {f"aft.{name}" for name in aft.__all__}
    functions = (client.run, transaction.put)
    return methods | {f"{name}=" for one in functions for name in inspect.signature(one).parameters}


def of_typescript() -> set[str]:
    def found(file: str, pattern: str) -> list[str]:
        return re.findall(pattern, (ROOT / "clients/typescript/src" / file).read_text(), re.MULTILINE)

    method = r"^  (?:async |get )?\*?(\w+)[<(]"
    return {
        *(f"client.{name}" for name in found("client.ts", method)),
        *(f"txn.{name}" for name in found("transaction.ts", method)),
        *re.findall(r"\w+", " ".join(found("index.ts", r"^export \{([^}]*)"))),
        *(f"{name}:" for name in found("options.ts", r"^  (\w+)\?:")),
    }


def of_rust() -> set[str]:
    owners = {"Client": "client.", "Transaction": "txn.", "Once": "Once::"}
    pattern = r"^rust aft-client (Client|Transaction|Once): (?:async )?fn (\w+)"
    found = re.findall(pattern, "\n".join(crates.lines(ROOT)), re.MULTILINE)
    return {owners[owner] + name for owner, name in found}


NAMES = {
    "python": lambda: of_python(aft.Client, aft.Transaction) & of_python(AsyncClient, AsyncTransaction),
    "typescript": of_typescript,
    "rust": of_rust,
}


def names_in(*cells: str) -> set[str]:
    return set(re.findall(r"`([^`]+)`", " ".join(cells)))


def in_any_language(names: set[str]) -> set[str]:
    return {re.sub(r"^once::|[_=:]", "", name.lower()) for name in names}


@pytest.mark.parametrize("client", COLUMNS)
def test_the_column_of_a_client_is_true(client):
    has = NAMES[client]()
    assert len(ROWS) > 10
    for feature, *cells in ROWS:
        cell = cells[COLUMNS.index(client)]
        if cell == "no":
            assert not in_any_language(names_in(*cells)) & in_any_language(has), feature
        else:
            assert set() < names_in(cell) <= has, feature

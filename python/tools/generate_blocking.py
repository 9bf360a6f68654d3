#!/usr/bin/env python3
"""Writes the blocking client's modules from those of the asyncio client.

Change a module in aft/aio, run this program, and commit both files. An argument names another folder for
the result; tests/test_generated.py uses it to compare the files.

What differs between threads and tasks is written by hand: `aio/_transports.py` and `_transport/`.
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

PYTHON = Path(__file__).parents[1]

MODULES = {
    "_client": "client",
    "_lock": "_lock",
    "_runner": "_runner",
    "_transaction": "transaction",
    "_decorator": "decorator",
}
"""Names of the modules in aft/aio, and in aft."""

REPLACEMENTS = (
    # Lines that only the asyncio module has, and lines that only the blocking module has.
    (r"(?s)    # asyncio only\n.*?(?=    # blocking:)", ""),
    (r"# blocking: ?", ""),
    # Modules.
    *((rf"\baft\.aio\.{source}\b", f"aft.{target}") for source, target in MODULES.items()),
    (r"\baft\.aio\._transports\b", "aft._transport.driver"),
    (r"\baft\.aio\b", "aft"),
    # Syntax and special methods.
    (r"\basync (?=def |for |with )", ""),
    (r"\bawait ", ""),
    (r"\b__a(enter|exit)__", r"__\1__"),
    # Names and types.
    (r"\bAsyncGenerator\[(.*), None\]", r"Generator[\1, None, None]"),
    (r"\bAsync(?=[A-Z])", ""),
    (r"\b_driver\.transact\b", "_driver.transport.transact"),
    (r"\baclose\b", "close"),
    (r"_coroutine_function\b", "_function"),
    (r"\bAwaitable, ", ""),
    (r"\bAwaitable\[([\w |]+(\[\w+\])?)\]", r"\1"),
    (r"\bfor found in (.*):\n +yield found\b", r"yield from \1"),
    # Texts.
    (r"\bcoroutine function", "function"),
    (r"\bAsyncio client\b", "Blocking client"),
    (r"\basyncio client\b", "blocking client"),
    (r"\btasks of an event loop\b", "threads of a process"),
)


def blocking(module: str) -> str:
    """Give the text of a blocking module; ``module`` is its name in aft/aio."""
    text = (PYTHON / f"aft/aio/{module}.py").read_text()
    for pattern, replacement in REPLACEMENTS:
        text = re.sub(pattern, replacement, text)
    text = f"# Generated from aio/{module}.py by tools/generate_blocking.py. Do not edit.\n{text}"
    # Shorter names change the order of the imports and where lines break.
    name = f"--stdin-filename=aft/{MODULES[module]}.py"
    text = _ruff(text, "check", "--quiet", "--fix-only", "--select=I,F401", name, "-")
    return _ruff(text, "format", "--quiet", name, "-")


def _ruff(text: str, *arguments: str) -> str:
    command = [sys.executable, "-m", "ruff", *arguments]
    done = subprocess.run(command, input=text, cwd=PYTHON, stdout=subprocess.PIPE, text=True, check=True)
    return done.stdout


def main() -> None:
    """Write all blocking modules."""
    out = Path(sys.argv[1]) if len(sys.argv) > 1 else PYTHON / "aft"
    for source, target in MODULES.items():
        (out / f"{target}.py").write_text(blocking(source))


if __name__ == "__main__":
    main()

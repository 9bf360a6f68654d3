"""A program that runs the Python blocks of one page, in one namespace.

Each line of its input is a block as JSON. Each line of its output is the error as JSON, or `""`.
"""

from __future__ import annotations

import doctest
import json
import os
import sys
import traceback
from typing import Any


def run(block: dict[str, Any], names: dict[str, Any]) -> str:
    """Run a block where the shell of the page stands, and return its error."""
    os.environ.update(block["environment"])
    os.chdir(block["environment"]["PWD"])
    if block["language"] == "pycon":
        report: list[str] = []
        session = doctest.DocTestParser().get_doctest(block["text"], names, block["where"], None, 0)
        doctest.DocTestRunner(optionflags=doctest.ELLIPSIS).run(session, out=report.append)
        return "".join(report)
    try:
        exec(compile(block["text"], block["where"], "exec", dont_inherit=True), names)
    except BaseException:
        return traceback.format_exc()
    return ""


def main() -> None:
    # What the blocks print must not mix with the answers.
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    # As in an interactive Python, imports find the files of the current directory.
    sys.path[0] = ""
    names: dict[str, Any] = {"__name__": "__main__"}
    for line in sys.stdin:
        answers.write(json.dumps(run(json.loads(line), names)) + "\n")
        answers.flush()


if __name__ == "__main__":
    main()

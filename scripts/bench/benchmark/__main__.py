"""Chooses the command. Each one imports only the libraries that it needs."""

from __future__ import annotations

import os
import sys


def main(arguments: list[str]) -> int:
    """Run the command that the first argument names, or else the table."""
    program = os.environ.get("AFT_BIN", "aft")
    if arguments[:1] == ["cloudburst"]:
        from benchmark.cloudburst import command

        return command.main(program, arguments[1:])
    if arguments[:1] == ["cloudburst-sizes"]:
        from benchmark.cloudburst import sizes

        return sizes.main(program, arguments[1:])
    from benchmark import table

    return table.main(program, arguments)


sys.exit(main(sys.argv[1:]))

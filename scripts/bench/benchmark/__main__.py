"""Chooses the command. Each one imports only the libraries that it needs."""

from __future__ import annotations

import os
import sys


def main(arguments: list[str]) -> int:
    """Run the command that the first argument names, or else the table."""
    program = os.environ.get("AFT_BIN", "aft")
    if arguments[:1] == ["client"]:
        from benchmark import client_costs

        client_costs.main(arguments[1:])
    elif arguments[:1] == ["cloudburst"]:
        from benchmark.cloudburst import command

        return command.main(program, arguments[1:])
    elif arguments[:1] == ["rivals"]:
        from benchmark import rivals

        rivals.main(program, arguments[1:])
    else:
        from benchmark import table

        return table.main(program, arguments)
    return 0


sys.exit(main(sys.argv[1:]))

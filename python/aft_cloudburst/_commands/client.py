"""The command ``client``, which runs a program that does not import this package itself."""

import argparse
import os
import runpy
import sys
from typing import List

from .._client.patches import set_default_timeout
from . import arguments


def main(program: str, words: List[str]) -> None:
    """Run a program as Python does. The import of this package changes Cloudburst's client."""
    parser = argparse.ArgumentParser(
        prog=f"{program} client",
        usage="%(prog)s [--response-timeout SECONDS] PROGRAM.py [ARGUMENT...]",
        description="Run a client program as if it began with `import aft_cloudburst`.",
    )
    parser.add_argument(
        "--response-timeout",
        metavar="SECONDS",
        type=arguments.seconds,
        help="how long call_dag waits for a direct response (default: until the call has ended)",
    )
    parser.add_argument("command", nargs=argparse.REMAINDER, help=argparse.SUPPRESS)
    options = parser.parse_args(words[1:])
    sys.argv[:] = options.command
    if not sys.argv or not os.path.isfile(sys.argv[0]):
        sys.exit(parser.format_usage().strip())
    if options.response_timeout:
        set_default_timeout(options.response_timeout)
    sys.path.insert(0, os.path.dirname(os.path.abspath(sys.argv[0])))
    runpy.run_path(sys.argv[0], run_name="__main__")

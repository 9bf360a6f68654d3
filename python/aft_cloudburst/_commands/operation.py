"""The commands that ask a running scheduler. The scheduler renders their output."""

import argparse
import json
import logging
import os
import signal
import sys
from typing import Any, Callable, Dict, List, NamedTuple, Optional

from .._client import channel, errors
from .._client.messages import Command
from . import arguments

#: Adds the arguments of a command to its parser, parses the words, and fills the ``Command``.
_Reader = Callable[[argparse.ArgumentParser, List[str], Any], argparse.Namespace]


class _Operation(NamedTuple):
    description: str
    read: _Reader
    timeout_s: int = 60
    #: Whether it prints something when it succeeds, and so takes ``--json``.
    has_output: bool = False


def main(program: str, words: List[str]) -> None:
    """Send the command that the first word names. Exits with status 1 unless it succeeds."""
    verb, *rest = words
    operation = _OPERATIONS[verb]
    command = Command()
    parser = _parser(f"{program} {verb}", operation)
    try:
        options = operation.read(parser, rest, command)
    except ValueError:
        # protobuf takes only names in UTF-8.
        parser.error("a name is not valid UTF-8")
    # The command's own error says what it has waited for.
    logging.getLogger("aft_cloudburst").setLevel(logging.ERROR)
    try:
        reply = channel.run_at(options.scheduler, command, options.timeout)
    except errors.Error as error:
        if options.json and isinstance(error, channel.CommandFailed) and error.reply.json:
            _print(error.reply.json)
        sys.exit(str(error))
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)
    if options.json:
        _print(reply.json or json.dumps({"version": reply.version}))
    elif operation.has_output:
        _print(reply.text or f"version {reply.version} is current")


def _parser(program: str, operation: _Operation) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog=program, description=operation.description)
    parser.add_argument(
        "scheduler", metavar="SCHEDULER", type=arguments.ip, help="the scheduler's address"
    )
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=arguments.seconds,
        default=operation.timeout_s,
        help="how long to wait before exiting with status 1 (default: %(default)s)",
    )
    parser.set_defaults(json=False)
    if operation.has_output:
        parser.add_argument("--json", action="store_true", help="print JSON")
    return parser


def _parse(parser: argparse.ArgumentParser, words: List[str], last: str) -> argparse.Namespace:
    """Parse words of which the last positional one is optional."""
    # Before Python 3.12, an option in front of that word would leave it over.
    options, rest = parser.parse_known_args(words)
    if len(rest) == 1 and not rest[0].startswith("-") and getattr(options, last) is None:
        setattr(options, last, rest[0])
    elif rest:
        parser.error(f"unrecognized arguments: {' '.join(rest)}")
    return options


def _read_wait(parser: argparse.ArgumentParser, words: List[str], command: Any) -> argparse.Namespace:
    parser.add_argument("executors", metavar="IP:THREAD", nargs="+", help="an ip and a thread_id")
    options = parser.parse_args(words)
    command.wait.names.extend(options.executors)
    return options


def _read_drain(parser: argparse.ArgumentParser, words: List[str], command: Any) -> argparse.Namespace:
    parser.add_argument("ip", metavar="IP", type=arguments.ip, help="the ip of the node's executors")
    options = parser.parse_args(words)
    command.drain = options.ip
    return options


def _read_finish(parser: argparse.ArgumentParser, words: List[str], command: Any) -> argparse.Namespace:
    command.finish.SetInParent()
    return parser.parse_args(words)


def _read_calls(parser: argparse.ArgumentParser, words: List[str], command: Any) -> argparse.Namespace:
    options = _parse_call(parser, words)
    command.calls = options.call or ""
    return options


def _read_cancel(parser: argparse.ArgumentParser, words: List[str], command: Any) -> argparse.Namespace:
    options = _parse_call(parser, words)
    if not options.call:
        parser.error("name the call to cancel")
    command.cancel = options.call
    return options


def _parse_call(parser: argparse.ArgumentParser, words: List[str]) -> argparse.Namespace:
    parser.add_argument("name", metavar="CALL", nargs="?", help="a call's id, client_id or output_key")
    parser.add_argument("--call", metavar="CALL", help="the same, for one that begins with a hyphen")
    options = _parse(parser, words, "name")
    if options.name is not None and options.call is not None:
        parser.error(f"unrecognized arguments: {options.name}")
    options.call = options.call or options.name
    return options


def _read_versions(
    parser: argparse.ArgumentParser, words: List[str], command: Any
) -> argparse.Namespace:
    parser.add_argument(
        "application", metavar="APPLICATION", nargs="?", help="its name (default: all applications)"
    )
    options = _parse(parser, words, "application")
    command.versions = options.application or ""
    return options


def _read_rollback(
    parser: argparse.ArgumentParser, words: List[str], command: Any
) -> argparse.Namespace:
    parser.add_argument("application", metavar="APPLICATION", help="its name")
    parser.add_argument(
        "version",
        metavar="VERSION",
        nargs="?",
        help="the number of a version (default: the version that was current before)",
    )
    options = _parse(parser, words, "version")
    command.rollback.application = options.application
    command.rollback.version = _version(parser, options.version)
    return options


def _version(parser: argparse.ArgumentParser, text: Optional[str]) -> int:
    try:
        return 0 if text is None else arguments.count(text)
    except argparse.ArgumentTypeError as error:
        parser.error(f"argument VERSION: {error}")


def _print(text: str) -> None:
    """Write text that the terminal's encoding may lack. A reader such as ``head`` may have gone."""
    lines = text.rstrip("\n") + "\n"
    try:
        sys.stdout.buffer.write(lines.encode(sys.stdout.encoding, "backslashreplace"))
        sys.stdout.buffer.flush()
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


_OPERATIONS: Dict[str, _Operation] = {
    "wait": _Operation("Wait until a scheduler can place calls on these executors.", _read_wait),
    "drain": _Operation(
        "Make a scheduler place no further calls on the executors of a node until they restart, "
        "and wait until their calls have ended.",
        _read_drain,
    ),
    "finish": _Operation(
        "Wait until a scheduler has no unfinished call, so that you can stop it. New callers wait "
        "while this command runs, and for five seconds after it.",
        _read_finish,
    ),
    "calls": _Operation(
        "Show a scheduler's DAGs, executors, oldest calls and latest errors, or the story of one call.",
        _read_calls,
        timeout_s=10,
        has_output=True,
    ),
    "cancel": _Operation(
        "End a call that has not committed. A function that is running is not interrupted.",
        _read_cancel,
        timeout_s=10,
        has_output=True,
    ),
    "versions": _Operation(
        "List the deployed versions of an application.", _read_versions, timeout_s=10, has_output=True
    ),
    "rollback": _Operation(
        "Make an earlier version of an application the current one. Calls that have begun finish on "
        "their version.",
        _read_rollback,
        has_output=True,
    ),
}

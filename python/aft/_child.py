"""A sidecar that runs as a child of this process: the program ``aft child``.

The program chooses its directory, joins other sidecars, and ends when its standard input is closed.
This module imports little, so that the child starts while Python still imports the client.
"""

from __future__ import annotations

import contextlib
import os
import re
import select
import subprocess
import sys
from collections.abc import Callable, Iterable
from typing import Any, TypeAlias

from aft.errors import AftError, InvalidRequest, SidecarUnavailable, StoreUnavailable, WrongType

Address: TypeAlias = str | os.PathLike[str]

PROGRAM_VARIABLE = "AFT_BIN"

TEST_VARIABLE = "AFT_TEST_SIDECAR"
"""The fixture of pytest names its sidecar here, so that a test and its processes start none."""

_LAYER_DIR = "/opt/bin"
"""Where a layer of AWS Lambda has its programs."""

_USAGE_STATUS = 64
"""The exit status of the child after a wrong URL or option."""

_EXIT_S = 5.0
"""Longest wait for the end of the child, in seconds."""

_READY = re.compile("ready ipc=(.*?) storage=")
_SCHEME = re.compile("postgres|redis")
_DATABASE = re.compile(r"postgres(?:ql)?://[^/]*/([^?@/]+)(?:\?|$)")
_EMBEDDED = ' storage="embedded '
_INSTALL = (
    "install the program with `pip install .` at the root of the repository (docs/install.md), "
    f"or name it in {PROGRAM_VARIABLE}"
)

_unreaped: list[_Process] = []


class _Process(subprocess.Popen[bytes]):
    """A child that ends by itself when its pipes are closed."""

    def let_go(self) -> None:
        """Close the pipes, and collect the exit statuses of the children that have ended."""
        for pipe in (self.stdin, self.stdout):
            if pipe is not None:
                pipe.close()
        _unreaped[:] = [one for one in {*_unreaped, self} if one.poll() is None]

    def __del__(self, *_: Any, **__: Any) -> None:
        # The program may not have started. At the interpreter's end, even `contextlib` may be gone.
        try:  # noqa: SIM105
            self.let_go()
        except Exception:
            pass


class Child:
    """Starts the sidecar of one store, any number of times."""

    _ask: Callable[[], Address] | None = None
    """The user's function that gives the address. Pickles of earlier releases lack this attribute."""

    database: str | None = None
    """The database of PostgreSQL in the address of the last start."""

    scheme: str | None = None
    """How the address of the last start begins, if it names a server."""

    store_hash: int | None = None
    """Equal only for children of one store. A flag or a variable can name another schema or prefix."""

    def __init__(
        self,
        url: Address | Callable[[], Address],
        program: str | os.PathLike[str] | None,
        flags: Iterable[str],
    ) -> None:
        self._ask = url if callable(url) else None
        self._url = "" if callable(url) else _store_of(url)
        self._flags = _checked_flags(flags)
        is_in_test = os.environ.get(TEST_VARIABLE)
        # A test with the fake needs no program.
        self._program = os.fsdecode(program or "") if is_in_test else _find_program(program)
        self._process: _Process | None = None

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "_process": None}

    @property
    def store(self) -> object:
        """Equal for two children of one store."""
        return self._ask or self._url

    def launch(self, directory: str | None = None, *, is_first: bool = True) -> None:
        """Start the program. `wait_until_ready` must follow. Only a first start creates a store."""
        if self._process is not None:
            self._process.let_go()
            self._process = None
        if os.environ.get(TEST_VARIABLE):
            return
        if not os.path.isabs(self._program):
            self._program = _find_program(self._program)
        url = self._url if self._ask is None else _address_from(self._ask, is_first)
        self.scheme = begins[0] if (begins := _SCHEME.match(url)) else None
        self.store_hash = _hash_of_store(url, self._flags)
        self.database = named[1] if (named := _DATABASE.match(url)) else None
        is_named = any(flag.startswith("--ipc-dir") for flag in self._flags)
        place = [] if directory is None or is_named else ["--ipc-dir", directory]
        flags = [flag for flag in self._flags if is_first or not flag.startswith("--create")]
        flags += [] if self._ask is None else ["--renews-address"]
        command = [self._program, "child", *place, *flags, *([] if is_first else ["--create=false"])]
        try:
            self._process = _Process(command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        except OSError as error:
            raise _without_program(f"the program {self._program} cannot be started: {error}") from None
        assert self._process.stdin is not None
        # No process list shows the input. A child that has ended already tells the cause in its output.
        with contextlib.suppress(BrokenPipeError):
            self._process.stdin.write(os.fsencode(url) + b"\n")

    def wait_until_ready(self) -> str:
        """Give the directory in which a sidecar serves now, or raise with the cause."""
        process = self._process
        if process is None:
            return os.environ[TEST_VARIABLE]
        assert process.stdout is not None
        try:
            line = os.fsdecode(process.stdout.readline())
            if (ready := _READY.match(line)) is None:
                raise self._failure(line + os.fsdecode(process.stdout.read()), process.wait())
            if line.endswith(" joined\n"):
                process.wait()
        except BaseException:
            process.let_go()
            raise
        if _EMBEDDED in line and self._ask is None and "://" not in self._url:
            self._url = _absolute(self._url)
        return ready[1]

    def _failure(self, output: str, status: int) -> AftError:
        if not output:
            return _without_program(
                f"{self._program} has ended with status {status} before it was ready; "
                "aft.start needs version 0.10.0 or newer"
            )
        error = (InvalidRequest if status == _USAGE_STATUS else StoreUnavailable)(output.strip())
        error.reason, error.hint = "start", "check the URL and the flags of aft.start"
        return error

    def end(self) -> None:
        """Let the sidecar end, and wait for that. It stays while other processes use it."""
        process, self._process = self._process, None
        if process is None or process.stdin is None or process.stdout is None or process.stdout.closed:
            return
        # In a forked process, the child counts as ended.
        if process.poll() is None:
            # Forked processes keep the pipe open, so its end would not arrive.
            with contextlib.suppress(BrokenPipeError):
                process.stdin.write(b"\n")
            # The output ends with the child. A child that stays for other clients says so.
            output = select.poll()
            output.register(process.stdout, select.POLLIN)
            if output.poll(_EXIT_S * 1000) and not process.stdout.read(1):
                process.wait()
        process.let_go()


def _address_from(function: Callable[[], Address], is_first: bool) -> str:
    try:
        return _store_of(function())
    except Exception as error:
        if is_first:
            raise
        # A request waits for this start, and may repeat a commit. Its caller must learn of that.
        raise StoreUnavailable(f"the function for the address has raised {error!r}") from error


def _store_of(url: Address) -> str:
    """No error repeats the URL, which may hold a password."""
    if not isinstance(url, (str, os.PathLike)):
        raise WrongType(f"start takes the URL of a store or a directory, not {type(url).__name__}")
    text = os.fsdecode(url)
    if not text.strip():
        raise InvalidRequest("start takes the URL of a store or a directory, not an empty text")
    if any(character in text for character in "\r\n\0"):
        raise InvalidRequest("the URL of the store has a carriage return, a line feed or a NUL")
    if "://" in text:
        return text.strip()
    # A `pathlib.Path` has dropped one of the two slashes.
    if re.match("(postgres|postgresql|rediss?):", text):
        raise InvalidRequest("the URL of the store must be a str with :// after its scheme")
    # The program knows which texts are addresses.
    is_doubtful = isinstance(url, str) and re.match(r"(?![~.])[^/]*[=:.]|(.*@)?localhost\b", text)
    return text if is_doubtful and ".." not in text.split("/") else _absolute(text)


def _absolute(directory: str) -> str:
    """Give an absolute path, because the working directory may change before a restart."""
    try:
        return os.path.abspath(os.path.expanduser(directory))
    except FileNotFoundError:
        raise InvalidRequest("the working directory was deleted: give an absolute path") from None


def _checked_flags(flags: Iterable[str]) -> tuple[str, ...]:
    listed = tuple(flags)
    if isinstance(flags, str) or not all(isinstance(flag, str) for flag in listed):
        raise WrongType('flags must be a list of str, such as ["--log", "info"]')
    return listed


def _find_program(given: str | os.PathLike[str] | None) -> str:
    """Give the absolute path of the program. The one that came with this package is first."""
    name = os.fsdecode(given or os.environ.get(PROGRAM_VARIABLE) or "aft")
    packages = os.path.dirname(os.path.dirname(__file__))
    # `pip install --target` puts programs into `bin` beside the packages.
    own = [os.path.dirname(sys.executable or ""), os.path.join(packages, "bin")]
    directories = ["."] if os.sep in name else [*own, *os.get_exec_path(), _LAYER_DIR]
    for directory in filter(None, directories):
        path = os.path.join(directory, name)
        if os.path.isfile(path) and os.access(path, os.X_OK):
            return _absolute(path)
    raise _without_program(f"the program {name} was not found")


def _without_program(why: str) -> SidecarUnavailable:
    error = SidecarUnavailable(why)
    error.reason, error.hint = "no_program", _INSTALL
    return error


def _hash_of_store(url: str, flags: Iterable[str]) -> int:
    """Give a number in place of the texts, so that a pickle of the client gets no further secrets."""
    variables = frozenset(pair for pair in os.environ.items() if pair[0].startswith(("AFT_", "PG")))
    return hash((url, tuple(flags), variables))

"""A terminal in which a test follows a page, as a reader would: one shell and one Python.

Many pages run at once, on a machine that may have a sidecar of its own. So the terminal replaces the
addresses, ports and directories that a page shows. The commands are otherwise those of the page.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import random
import re
import select
import signal
import socket
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from daemon import BINARY, run, until
from pages import ROOT, Block
from ports import free_offset, free_port

WAIT_S = 240
#: A command that runs until it is stopped.
_DAEMON = re.compile(
    r"(?:\w+=\S* )*aft (sidecar|grpc|dev|manager|lb|anna-server)\b(?!.*--(\w+-config|help))"
)
_ADMIN_PORTS = {"sidecar": 9464, "manager": 9466, "lb": 9468}
_SHOWN = (
    r"(?P<host>10\.0\.0\.\d+|127\.0\.0\.1|0\.0\.0\.0)(?::(?P<port>[1-9]\d*))?"
    r"|--port (?P<option>\d+)"
    r"|(?<![\w/])/(?P<directory>tmp|var/lib|var/backups|run)/"
)
# A block that shows no output must succeed. A reader would repeat a request that finds a busy server.
_CURL = 'curl() { command curl --silent --show-error "$@" $curl_options; }'
_CURL_OPTIONS = {"sh": "--fail --retry 200 --retry-delay 1", "console": ""}


class Terminal:
    """The shell and the Python of one page, with `place` for all their files."""

    def __init__(self, place: Path) -> None:
        self.place = place
        self.directory = place / "home"
        #: Texts of the page, such as the URL of a store, with the texts that stand for them here.
        self.replacements: dict[str, str] = {}
        #: Code that runs before each Python block. It defines the names that the page leaves open.
        self.given = ""
        #: Resources that end with the terminal, after its processes.
        self.resources = contextlib.ExitStack()
        self._subnet = f"127.{random.randrange(1, 255)}.{random.randrange(256)}"
        self._ports: dict[str, int] = defaultdict(free_port)
        self._numbers = itertools.count()
        self._daemons: dict[str, str] = {}
        self._environment = self._prepare()
        self._shell = self._spawn("bash", "--norc")
        self._python: subprocess.Popen[str] | None = None
        self.succeed(f"set -o pipefail; {_CURL}")

    def _prepare(self) -> dict[str, str]:
        """Make the directories, and return the environment of the shell."""
        for name in ("home", "bin", "tmp", "var/lib", "var/backups", "run"):
            (self.place / name).mkdir(parents=True)
        (self.place / "bin/aft").symlink_to(Path(BINARY).absolute())
        for name in ("python", "cluster"):
            (self.directory / name).symlink_to(ROOT / name)
        kept = {
            name: text for name, text in os.environ.items() if not name.startswith(("AFT_", "PYTEST_"))
        }
        return kept | {
            "PATH": f"{self.place}/bin:{Path(sys.executable).parent}:{os.environ['PATH']}",
            "HOME": str(self.directory),
            "XDG_STATE_HOME": f"{self.place}/state",
            "TMPDIR": f"{self.place}/tmp",
            "no_proxy": "*",
            # The defaults of these options would be shared with other tests.
            "AFT_IPC_DIR": f"{self.place}/requests",
            "AFT_DATA_DIR": self.here("/var/lib/aft"),
            "AFT_ADMIN": self.here("127.0.0.1:9464"),
            "AFT_CLUSTER_OFFSET": free_offset(),
            "AFT_ANNA_ROUTING": self.here("10.0.0.254"),
        }

    def _spawn(self, *command: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            cwd=self.directory,
            env=self._environment,
            start_new_session=True,
        )

    def here(self, text: str) -> str:
        """A text of the page with the addresses, ports and directories of this terminal."""
        literals = [re.escape(one) for one in sorted(self.replacements, key=len, reverse=True)]
        return re.sub("|".join([*literals, _SHOWN]), self._replacement, text)

    def _replacement(self, shown: re.Match[str]) -> str:
        if shown[0] in self.replacements:
            return self.replacements[shown[0]]
        if shown["directory"]:
            return f"{self.place}{shown[0]}"
        if shown["option"]:
            return f"--port {self._ports[shown['option']]}"
        host = shown["host"].replace("10.0.0", self._subnet).replace("0.0.0.0", "127.0.0.1")
        return f"{host}:{self._ports[shown['port']]}" if shown["port"] else host

    def follow(self, block: Block) -> None:
        """Do what a reader does with a block, and fail if the block does not work."""
        text = self.here(block.text)
        try:
            if block.file_name:
                (Path(self._environment["PWD"]) / block.file_name).write_text(text)
            elif block.language in ("python", "pycon"):
                self.python(self.given)
                self.python(text, block.language, block.where)
            else:
                self.succeed(f"curl_options='{_CURL_OPTIONS[block.language]}'")
                (self._commands if block.language == "sh" else self._session)(text)
        except AssertionError as error:
            raise AssertionError(f"{block.where}: {error}") from error

    def type(self, commands: str) -> None:
        """Run commands that a page presupposes."""
        self.follow(Block("before or after the page", "sh", commands, ""))

    def python(self, text: str, language: str = "python", where: str = "beside the page") -> None:
        self._python = self._python or self._spawn(
            sys.executable, str(Path(__file__).with_name("page_python.py"))
        )
        block = {"text": text, "language": language, "where": where, "environment": self._environment}
        error = json.loads(_ask(self._python, json.dumps(block), text))
        assert not error, f"{text}\n{error}"

    def _commands(self, text: str) -> None:
        for command in _split(text):
            bare = re.sub(r"\s+#.*", "", command).strip()
            daemon = _DAEMON.match(bare)
            if daemon:
                self._start_daemon(daemon[1], bare.removesuffix("&"))
            elif bare.endswith("&"):
                self._start_server(bare.removesuffix("&"))
            else:
                self.succeed(command)

    def _session(self, text: str) -> None:
        before, *steps = re.split(r"^\$ ", text, flags=re.MULTILINE)
        assert not before, "a console block begins with `$ `"
        for step in steps:
            command = next(_split(step))
            expected = step.removeprefix(command).strip()
            printed = self._execute(command)[1].read_text(errors="replace").strip()
            pattern = ".*".join(re.escape(part) for part in expected.split("..."))
            assert re.fullmatch(pattern, printed, re.DOTALL), f"$ {step}\nbut it printed:\n{printed}"

    def _execute(self, command: str) -> tuple[int, Path]:
        """Run a command in the shell. Return its status, and the file with its output."""
        script = self.place / f"command-{next(self._numbers)}"
        script.write_text(command)
        output, variables = script.with_suffix(".out"), self.place / "variables"
        line = f". {script} >{output} 2>&1 </dev/null; status=$?; env -0 >{variables}; echo $status"
        status = int(_ask(self._shell, line, command))
        self._environment = dict(one.split("=", 1) for one in variables.read_text().split("\0") if one)
        return status, output

    def succeed(self, command: str) -> str:
        status, output = self._execute(command)
        printed = output.read_text(errors="replace")
        assert status == 0, f"{command}\nended with {status}:\n{printed}"
        return printed

    def _background(self, command: str) -> tuple[str, Path]:
        """Start a command. Return its process id, and the file with its output."""
        output = self._execute(f"{command} &")[1]
        return self.succeed("echo $!").strip(), output

    def _start_daemon(self, kind: str, command: str) -> None:
        """Start a daemon of aft, and wait until it is ready."""
        if kind == "grpc":
            command = f"AFT_GRPC={self.here('127.0.0.1:7654')} {command}"
        if kind == "anna-server":
            command = f"AFT_ADMIN=127.0.0.1:0 {command} --ip $AFT_ANNA_ROUTING"
        role = "sidecar" if kind in ("grpc", "dev") else kind
        has_default_admin = role in _ADMIN_PORTS and "--admin" not in command
        if has_default_admin:
            # Two such daemons are alternatives: a reader stops the first one.
            self.stop(role)
            command = f"AFT_ADMIN={self.here(f'127.0.0.1:{_ADMIN_PORTS[role]}')} {command}"
        process, output = self._background(command)
        if has_default_admin:
            self._daemons[role] = process

        def ready_line() -> re.Match[str] | None:
            _assert_running(process, command, output)
            return re.search(r"^ready.*\n", output.read_text(), re.MULTILINE)

        admin = re.search(r"admin=(\S+)", until(ready_line, WAIT_S)[0])
        if admin and role in _ADMIN_PORTS:
            until(lambda: run("health", "--admin", admin[1]).returncode == 0, WAIT_S)

    def _start_server(self, command: str) -> None:
        """Start another program, and wait until it listens on the port that its command names."""
        process, output = self._background(command)
        address = re.search(r"--listen (?P<host>[\d.]+):(?P<port>\d+)|--port (?P<option>\d+)", command)

        def listens() -> bool:
            assert address
            _assert_running(process, command, output)
            with socket.socket() as probe:
                port = int(address["port"] or address["option"])
                return probe.connect_ex((address["host"] or "127.0.0.1", port)) == 0

        if address:
            until(listens, WAIT_S)

    def stop(self, role: str) -> None:
        """Stop the daemon that has the default admin address of a role, if it still runs."""
        if process := self._daemons.pop(role, None):
            self._execute(f'[[ " $(jobs -pr | xargs) " != *" {process} "* ]] || kill {process}')
            self._execute(f"wait {process}")

    def close(self) -> None:
        """End all processes, also after a failure."""
        with self.resources:
            for process in filter(None, (self._shell, self._python)):
                with process, contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
            # The nodes of a cluster are in no group of the shell.
            down = [BINARY, "cluster", "down"]
            subprocess.run(down, env=self._environment, capture_output=True, timeout=WAIT_S, check=False)


def _ask(process: subprocess.Popen[str], line: str, what: str) -> str:
    """Send a line, and return the line that answers it."""
    assert process.stdin
    assert process.stdout
    process.stdin.write(line + "\n")
    process.stdin.flush()
    assert select.select([process.stdout], [], [], WAIT_S)[0], f"{what}\ndoes not end"
    answer: str = process.stdout.readline()
    assert answer, f"{what}\nhas ended the interpreter"
    return answer


def _assert_running(process: str, command: str, output: Path) -> None:
    assert Path("/proc", process).exists(), f"{command}\nhas ended:\n{output.read_text()}"


def _split(text: str) -> Iterator[str]:
    """The commands of a script. A command goes on until bash finds it complete."""
    command = ""
    for line in text.splitlines(keepends=True):
        command += line
        if not line.endswith("\\\n") and _is_complete(command):
            yield command
            command = ""
    assert not command, f"{command}\nis no complete command"


def _is_complete(command: str) -> bool:
    checked = subprocess.run(["bash", "-n"], input=command, capture_output=True, text=True, check=False)
    # An open here-document is only a warning.
    return checked.returncode == 0 and "here-document" not in checked.stderr

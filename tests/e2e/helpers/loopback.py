"""Keeps tests on loopback.

A test that listens on all addresses, or whose programs call other machines by themselves, has the mark
`own_network`. It runs in a network namespace that has only loopback. `scripts/test` gives each worker
such a namespace; elsewhere the marked test gets its own. A test that changes the network has the mark
`own_network(alone=True)`, and always gets its own.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

#: A host name that does not resolve. Its label is too long for DNS, so the resolver asks no server.
UNRESOLVABLE = "x" * 64
SCRIPT = Path(__file__).parents[3] / "scripts/loopback"
NO_NAMESPACE = 77
#: Set in the process that runs one test in a new namespace.
ALONE = "AFT_TEST_ALONE"


def has_only_loopback() -> bool:
    """Whether this process has no way to another machine."""
    _heading, *routes = Path("/proc/net/route").read_text().splitlines()
    ipv6 = Path("/proc/net/if_inet6")
    addresses = ipv6.read_text().splitlines() if ipv6.exists() else []
    return not routes and all(line.split()[-1] == "lo" for line in addresses)


class InOwnNetwork(pytest.Item):
    """Stands for a test, and runs it with its fixtures in a new network namespace."""

    def runtest(self) -> None:
        test = [sys.executable, "-m", "pytest", "-q", "-rs", f"{self.path}::{self.name}"]
        kept = {name: text for name, text in os.environ.items() if not name.startswith("PYTEST_")}
        kept[ALONE] = "1"
        done = subprocess.run([SCRIPT, *test], env=kept, capture_output=True, text=True, check=False)
        if done.returncode == NO_NAMESPACE:
            pytest.skip(done.stderr.strip())
        if done.returncode != 0:
            pytest.fail(done.stdout + done.stderr, pytrace=False)
        if skipped := re.search(r"^SKIPPED \[\d+\] \S+ (.*)", done.stdout, re.MULTILINE):
            pytest.skip(skipped[1])

    def reportinfo(self) -> tuple[Path, int, str]:
        return self.path, 0, self.name


def confine(items: list[pytest.Item]) -> None:
    """Replace each marked test with one that has its own network."""
    is_confined = has_only_loopback()
    for place, item in enumerate(items):
        mark = item.get_closest_marker("own_network")
        if mark and (not is_confined or (mark.kwargs.get("alone") and ALONE not in os.environ)):
            items[place] = InOwnNetwork.from_parent(item.parent, name=item.name)

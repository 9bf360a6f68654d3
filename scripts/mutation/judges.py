"""The judges of a mutant: runs of the simulator, unit tests and integration tests."""

from __future__ import annotations

import os
import re
import shlex
import signal
import subprocess
from pathlib import Path

from .patches import Mutant

# The code that the simulator runs.
SIMULATED = ("crates/core/", "crates/node/", "crates/store-anna/", "crates/storage/src/garbage.rs")
# The first simulations run few seeds: most mutants fail within the first hundreds.
SHORT = [
    "sim --seeds 500",
    "sim --nodes 3 --dag --seeds 300",
    "sim --store anna --seeds 150",
]
LONG = [
    "sim --seeds 4000",
    "sim --nodes 3 --seeds 2000",
    "sim --nodes 3 --dag --seeds 2000",
    "sim --store anna --seeds 1500",
    "sim --store anna --nodes 3 --dag --seeds 700",
    "sim --nodes 4 --dag --fair --seeds 700",
]
# The integration tests of each part of the product. The unit tests of a crate stand in the crate itself.
INTEGRATION = {
    "crates/core/": "tests test(/^(clocks|cluster|gossip|atomic_read)::/)",
    "crates/node/": "tests test(/^(clocks|cluster|gossip|memory)::/)",
    "crates/anna/": "tests test(/^(anna_client|storage_anna)::/)",
    "crates/storage/": "tests test(/^storage_embedded::/)",
    "crates/store-anna/": "tests test(/^storage_anna::/)",
    "crates/store-embedded/": "tests test(/^storage_embedded::/)",
    "crates/store-postgres/": "tests test(/^storage_postgres/)",
    "crates/store-redis/": "tests test(/^storage_redis/)",
    "crates/store-cloud/src/dynamo/": "tests test(/^storage_dynamo/)",
    "crates/store-cloud/src/s3/": "tests test(/^storage_s3::/)",
    "crates/store-cloud/src/retry.rs": "tests test(/^storage_(dynamo|s3)/)",
}

BUILD_SIMULATOR = [
    *("cargo", "build", "--quiet", "--locked", "--profile", "fast"),
    *("--no-default-features", "--features", "sim", "--bin", "aft"),
]
TEST = [
    *("cargo", "nextest", "run", "--locked", "--all-features", "--retries", "0"),
    # Each mutant builds the tests anew and runs few of them.
    *("--config", "profile.dev.opt-level=0"),
]
# The line of nextest about a failed test.
FAILED = re.compile(
    r"^ *(?:FAIL|TIMEOUT|ABORT|SIG[A-Z]+) \[[^\]]*\] (?:\([^)]*\) )?\S+ (\S+)", re.MULTILINE
)
# A simulation or test run that takes longer hangs. A mutant that hangs counts as caught.
SECONDS_MAX = 240
UNENDING = "it does not end"
BUILT_WITHIN = 3600


class DoesNotBuild(Exception):
    """The compiler refuses a mutant, or a filter selects no test."""


def judges_of(mutant: Mutant, only: str | None) -> list[str]:
    """Returns the judges of a mutant in the order in which they run. `only` selects some of them."""
    if only == "named":
        return mutant.hints
    is_simulated = mutant.touches(*SIMULATED)
    tests = [f"unit {package}" for package in packages_of(mutant)]
    tests += [judge for part, judge in INTEGRATION.items() if mutant.touches(part)]
    found = [*mutant.hints, *(SHORT if is_simulated else []), *tests, *(LONG if is_simulated else [])]
    return [judge for judge in dict.fromkeys(found) if is_wanted(judge, only)]


def packages_of(mutant: Mutant) -> list[str]:
    """Returns the packages that a mutant changes: crates/NAME holds the package aft-NAME."""
    folders = [hunk.path.split("/") for hunk in mutant.hunks]
    return list(dict.fromkeys(f"aft-{names[1]}" for names in folders if names[0] == "crates"))


def is_simulation(judge: str) -> bool:
    """Tells simulations from tests."""
    return judge.partition(" ")[0] == "sim"


def is_wanted(judge: str, only: str | None) -> bool:
    """Whether the option `--only` selects a judge."""
    if only == "short":
        return judge in SHORT
    if only == "unit":
        return judge.startswith("unit ")
    return only is None or is_simulation(judge) == (only == "sim")


def little_optimized(tree: Path) -> list[str]:
    """Returns cargo's options for quick builds of the workspace's packages.

    Each mutant builds these packages anew and runs briefly. The dependencies are built only once, and
    are optimized as the profile says.
    """
    packages = ["aft-sidecar", *(f"aft-{folder.name}" for folder in sorted((tree / "crates").iterdir()))]
    settings = [
        f"{package}.{value}" for package in packages for value in ("opt-level=1", "codegen-units=256")
    ]
    return [f"--config=profile.fast.package.{setting}" for setting in settings]


def wanted_seeds(judge: str) -> int:
    """Returns the number of seeds that a simulation names, or the simulator's default."""
    named = re.search(r"--seeds (\d+)", judge)
    return int(named[1]) if named else 1000


def selection(judge: str) -> tuple[list[str], str]:
    """Returns cargo's options for a judge's tests, and the filter that selects some of them."""
    kind, _, rest = judge.partition(" ")
    if kind == "unit" and rest:
        package, _, wanted = rest.partition(" ")
        return ["--package", package, "--lib"], wanted or "all()"
    if kind == "tests" and rest:
        return ["--test", "integration"], rest
    raise SystemExit(f"no such judge: {judge}")


class Bench:
    """Builds one copy of the tree and runs judges there."""

    def __init__(self, tree: Path, target: Path) -> None:
        self.tree = tree
        self.target = target
        # For each simulation: how many seeds pass on the unchanged tree before the first one fails.
        # Later seeds tell nothing about a mutant.
        self.clean: dict[str, int] = {}
        # For each judge that runs tests: the tests that fail on the unchanged tree.
        self.failing: dict[str, list[str]] = {}

    def ask(self, judge: str) -> str | None:
        """Runs a judge, in the form that `Caught-by` has. Returns what failed, or nothing."""
        return self.simulate(judge) if is_simulation(judge) else self.test(judge)

    def simulate(self, judge: str) -> str | None:
        """Runs the simulator. Returns the number of seeds up to the first failure, and that failure."""
        seeds = self.clean.get(judge, wanted_seeds(judge))
        if seeds == 0:
            return None
        built, output = self.run([*BUILD_SIMULATOR, *little_optimized(self.tree)], BUILT_WITHIN)
        if built != 0:
            raise DoesNotBuild(output)
        options = shlex.split(re.sub(r"--seeds \d+", "", judge))
        program = str(self.target / "fast" / "aft")
        ended, output = self.run([program, *options, "--until-failed", "--seeds", str(seeds)])
        found = re.findall(r"^seed (\d+): ([^:\n]*)", output, re.MULTILINE)
        failed = [(int(seed), promise) for seed, promise in found]
        if failed:
            seed, promise = min(failed)
            return f"{seed + 1} seed{'s' if seed else ''}: {promise}"
        if ended is None:
            return UNENDING
        if ended != 0:
            panic = re.search(r"panicked at [^\n]*\n(.*)", output)
            return f"a panic: {panic[1][:60]}" if panic else f"it ends with {ended}"
        return None

    def test(self, judge: str) -> str | None:
        """Returns the first test that fails twice in a row. Flaky tests do not count."""
        passed_over = set(self.failing.get(judge, []))
        if UNENDING in passed_over:
            return None
        options, wanted = selection(judge)
        while found := self.failed(options, wanted, passed_over):
            if found == UNENDING:
                return found
            if self.failed(options, f"test(={found})", set()):
                return f"`{found}`"
            passed_over.add(found)
        return None

    def always_failing(self, judge: str) -> list[str]:
        """Lists the tests of a judge that fail on the unchanged tree."""
        options, wanted = selection(judge)
        found: list[str] = []
        while UNENDING not in found and (one := self.failed(options, wanted, set(found))):
            found.append(one)
        return found

    def failed(self, options: list[str], wanted: str, passed_over: set[str]) -> str | None:
        """Runs the wanted tests except `passed_over`. Returns the name of the first failed test."""
        built, output = self.run([*TEST, *options, "--no-run"], BUILT_WITHIN)
        if built != 0:
            raise DoesNotBuild(output)
        without = "".join(f" - test(={name})" for name in sorted(passed_over))
        may_be_none = ["--no-tests", "pass"] if passed_over else []
        ended, output = self.run([*TEST, *options, *may_be_none, "-E", f"({wanted}){without}"])
        failed = FAILED.findall(output)
        if failed:
            return str(failed[0])
        if ended is None:
            return UNENDING
        if ended != 0:
            raise DoesNotBuild(output)
        return None

    def run(self, command: list[str], within: int = SECONDS_MAX) -> tuple[int | None, str]:
        """Runs a command in the copy. Returns its output and its status; none after `within` seconds."""
        environment = {**os.environ, "CARGO_TARGET_DIR": str(self.target), "CARGO_TERM_COLOR": "never"}
        with subprocess.Popen(
            command,
            cwd=self.tree,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            start_new_session=True,
        ) as process:
            try:
                output, _ = process.communicate(timeout=within)
                return process.returncode, output
            except subprocess.TimeoutExpired:
                return None, end(process)
            except BaseException:
                end(process)
                raise


def end(process: subprocess.Popen[str]) -> str:
    """Ends a program and the programs that it has started. Returns the output."""
    # On SIGTERM, nextest ends its tests, which run in process groups of their own.
    process.terminate()
    try:
        return process.communicate(timeout=20)[0]
    except subprocess.TimeoutExpired:
        os.killpg(process.pid, signal.SIGKILL)
        return process.communicate()[0]

"""The subcommands, options, variables and ports that the pages name are those of the code.

`test_manifests.py` and `test_manifests_run.py` hold the manifests and the Compose file to the same code.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Iterable, Iterator

import pytest
from aft_cloudburst._client.messages import COMMANDS_PORT, REGISTRATIONS_PORT

from daemon import run
from manifests import compose_services, documented_ports
from pages import PAGES, ROOT, blocks_of, prose_of

OPTION = r"(?<![\w-])--[a-z][a-z0-9-]+"
#: The changelog may name what no longer exists.
TEXTS = [
    *(page for page in PAGES if page != "CHANGELOG.md"),
    "cluster/prometheus/alerts.yaml",
]
#: The programs beside the daemon that have options or variables.
PROGRAMS = (".ci/*", "scripts/**/*", "cluster/scripts/*", "python/aft*/**/*.py", "python/tools/*")
#: Options of cargo and curl that the pages name without their program.
FOREIGN_OPTIONS = {"--features", "--path-as-is", "--preload"}
#: Ports that the pages choose for their examples, and the ports of other programs.
OTHER_PORTS = {4318, 5013, 6050, 6400, 7004, 7150, 8100, 26379, 32768, 60999}
#: The sources whose errors, help texts and comments send their readers to a page.
NAMING_PAGES = {
    "rust": ("src/**/*.rs", "crates/**/*.rs", "proto/**/*.proto"),
    "python": ("python/aft*/**/*.py",),
    "typescript": ("clients/typescript/src/**/*.ts",),
    "scripts": ("scripts/**/*", "cluster/scripts/*"),
    "manifests": ("cluster/**/*.yaml",),
}
#: What the errors, help texts, alerts and docstrings of the last release point to. Users still run
#: that release, so a page or a section that moves leaves its heading, with a link.
RELEASED_ADDRESSES = [
    "docs/api.md",
    "docs/cloudburst.md",
    "docs/configuration.md",
    "docs/errors.md",
    "docs/formats.md",
    "docs/http.md",
    "docs/install.md#other-systems",
    "docs/operations.md#garbage",
    "docs/operations.md#the-queue",
    "docs/rust.md",
    "docs/sql.md#tests",
    "docs/stores.md",
    "docs/stores/postgres.md",
    "docs/stores/redis.md",
    "docs/stores/s3.md",
    "docs/typescript.md",
]


@functools.cache
def help_of(*command: str) -> str:
    ended = run(*command, "--help")
    assert ended.returncode == 0, ended.stderr
    return ended.stdout


def subcommands(*command: str) -> list[str]:
    listed = re.search(r"^Commands:\n((?: .*\n)+)", help_of(*command), re.MULTILINE)
    names = re.findall(r"^  ([a-z][\w-]*)", listed[1], re.MULTILINE) if listed else []
    return [name for name in names if name != "help"]


def commands(*above: str) -> Iterator[tuple[str, ...]]:
    yield above
    for name in subcommands(*above):
        yield from commands(*above, name)


def options_of(*command: str) -> set[str]:
    found = set(re.findall(r"^ +(?:-\w, )?(--[a-z0-9-]+)", help_of(*command), re.MULTILINE))
    # These commands take all options of a sidecar, and show only some of them.
    if command != ("sidecar",) and "--config" in found:
        found |= options_of("sidecar")
    return found


def all_options() -> set[str]:
    return {option for command in commands() for option in options_of(*command)}


def code_in(page: str) -> list[str]:
    """The code in the sentences of a page, and the lines of its shell blocks."""
    spans = [" ".join(span.split()) for span in re.findall(r"`([^`]+)`", prose_of(page))]
    scripts = (block.text for block in blocks_of(page) if block.language in ("sh", "console"))
    return spans + [line for script in scripts for line in script.replace("\\\n", "").splitlines()]


def sources(*patterns: str) -> str:
    paths = (path for pattern in patterns for path in ROOT.glob(pattern) if path.is_file())
    return "\n".join(path.read_text(errors="replace") for path in paths if path.suffix != ".pyc")


def calls_in(page: str) -> Iterator[tuple[tuple[str, ...], list[str]]]:
    """Each call of the program: its subcommand, and the remaining words."""
    for code in code_in(page):
        for call in re.findall(r"(?:^|\$ |sudo |&& |\| |exec \w+ )aft ([^#|&;]+)", code):
            command: tuple[str, ...] = ()
            words = call.split()
            while words and words[0] in subcommands(*command):
                command += (words.pop(0),)
            yield command, words


def test_each_call_has_a_subcommand_and_its_options() -> None:
    wrong = []
    for page in TEXTS:
        for command, words in calls_in(page):
            # The words after `--` are for another program.
            own = " ".join(words).partition(" -- ")[0]
            unknown = set(re.findall(r"(?:^| )(--[a-z0-9-]+)", own)) - options_of(*command)
            if subcommands(*command) and words and words[0][0].islower():
                unknown.add(words[0])
            wrong += [f"{page}: aft {' '.join(command)} has no {word}" for word in unknown]
    assert wrong == []


def test_each_subcommand_is_on_a_page() -> None:
    named = {command[0] for page in TEXTS for command, _ in calls_in(page) if command}
    assert named == set(subcommands())


def test_each_option_without_its_command_exists() -> None:
    known = all_options() | set(re.findall(OPTION, sources(*PROGRAMS))) | FOREIGN_OPTIONS
    wrong = []
    for page in TEXTS:
        code = [one for one in code_in(page) if one.startswith("--")]
        text = " ".join(code) if page.endswith(".md") else prose_of(page)
        wrong += [f"{page}: {option}" for option in set(re.findall(OPTION, text)) - known]
    assert wrong == []


def test_each_variable_exists() -> None:
    variable = r"\bAFT_[A-Z0-9_]+"
    known = {"AFT_" + option[2:].upper().replace("-", "_") for option in options_of("sidecar")}
    code = sources(*PROGRAMS, "src/**/*.rs", "crates/**/*.rs", "tests/**/*.rs", "tests/e2e/**/*.py")
    known |= set(re.findall(variable, code + sources("python/tests/*.py")))
    named = {(page, name) for page in TEXTS for name in re.findall(variable, (ROOT / page).read_text())}
    assert sorted((page, name) for page, name in named if name not in known) == []


def ports_in(text: str) -> set[int]:
    """The ports in addresses, and the numbers after the word "port"."""
    addresses = r"(?:\d+\.\d+\.\d+\.\d+|//[a-z][\w.]*):(\d{4,5})\b"
    phrases = re.findall(r"\bports?\s+(?:from\s+)?(\d{4,5}(?:(?:,| and| to)\s+\d{4,5})*)\b", text)
    return {int(port) for port in re.findall(addresses, text) + re.findall(r"\d+", " ".join(phrases))}


def test_each_port_is_a_port_of_the_code() -> None:
    # `test_manifests_run.py` sees the daemons listen on the ports of this table.
    known = set()
    for role in ("sidecar", "manager", "lb"):
        known |= documented_ports(role) | documented_ports(role, plain=True)
    known |= ports_in(help_of("sidecar") + help_of("anna-server") + sources("python/aft/dag/worker.py"))
    known |= ports_in(help_of("scheduler")) | OTHER_PORTS | {COMMANDS_PORT, REGISTRATIONS_PORT}
    named = {(page, port) for page in TEXTS for port in ports_in((ROOT / page).read_text())}
    assert sorted((page, port) for page, port in named if port not in known) == []


def test_the_commands_for_compose_name_its_services_and_its_port() -> None:
    (block,) = (one for one in blocks_of("docs/cluster.md") if "docker compose" in one.text)
    services = compose_services()
    assert {*re.findall(r" exec (\w+)", block.text)} <= set(services)
    published = [port for service in services.values() for port in service.get("ports", [])]
    assert ports_in(block.text) == ports_in(" ".join(published)) != set()


def anchors_of(page: str) -> set[str]:
    headings = re.findall(r"^#+ (.*)", prose_of(page), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def broken(addresses: Iterable[str]) -> list[str]:
    """The addresses whose page or heading does not exist."""

    def exists(address: str) -> bool:
        page, _, anchor = address.partition("#")
        return page in PAGES and (not anchor or anchor in anchors_of(page))

    return sorted(address for address in addresses if not exists(address))


@pytest.mark.parametrize("part", NAMING_PAGES)
def test_each_page_that_a_message_names_exists(part: str) -> None:
    named = set(re.findall(r"docs/[\w/-]+\.md(?:#[\w-]+)?", sources(*NAMING_PAGES[part])))
    assert named
    assert broken(named) == []


def test_each_page_that_a_release_has_named_still_exists() -> None:
    assert broken(RELEASED_ADDRESSES) == []


def test_a_missing_page_or_heading_is_found() -> None:
    missing = ["docs/none.md", "docs/operations.md#none"]
    assert broken(["docs/operations.md", "docs/operations.md#garbage", *missing]) == missing

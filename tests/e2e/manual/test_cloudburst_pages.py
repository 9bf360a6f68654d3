"""A reader follows the tutorial, the deployment page and the page on moving, block by block."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from pathlib import Path

import pytest

import cloudburst_stores
import cloudburst_tutorial
from anna import Reader, Server
from cloudburst_cluster import Installation, checkout, load
from daemon import BINARY
from page_terminal import Terminal
from pages import ROOT, Block, blocks_of

#: What Cloudburst alone has left in Anna: a value that its client has written directly.
OLD_DATA = """
from anna.client import AnnaTcpClient
from cloudburst.shared.serializer import Serializer
AnnaTcpClient("10.0.0.7", "10.0.0.50").put("visits", Serializer().dump_lattice(100))
"""
#: A file as Cloudburst ships it, with the sections of all roles.
OLD_CONFIGURATION = """
ip: {ip}
mgmt_ip: NULL
executor:
  scheduler_ips:
    - 10.0.0.9
  thread_id: 0
scheduler:
  routing_address: 10.0.0.7
  metric_address: 10.0.0.9
  policy: locality
"""


@pytest.fixture
def terminal(place: Path) -> Iterator[Terminal]:
    with contextlib.closing(Terminal(place)) as opened:
        yield opened


def install_wheel(terminal: Terminal) -> None:
    """Activate an environment that has the package and the binary, but no way to the checkout."""
    environment = terminal.directory / "aft"
    wheels = terminal.place / "wheels"
    build = [sys.executable, "-m", "hatchling", "build", "--target=wheel", f"--directory={wheels}"]
    subprocess.run(build, cwd=ROOT / "python", check=True)
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", environment], check=True)
    pip = [sys.executable, "-m", "pip", "--python", str(environment / "bin/python")]
    subprocess.run([*pip, "install", "--no-index", "--no-deps", *wheels.iterdir()], check=True)
    # Borrow the libraries of this Python. Its own `.pth` files, which name the checkout, are not read.
    (packages,) = environment.glob("lib/python*/site-packages")
    (packages / "libraries.pth").write_text(sysconfig.get_path("purelib"))
    # Through a link, the binary would find the adapter in the checkout.
    shutil.copy(BINARY, environment / "bin/aft")
    terminal.succeed("unset PYTHONPATH; . ~/aft/bin/activate")
    adapter = terminal.succeed("python3 -c 'import aft_cloudburst; print(aft_cloudburst.__file__)'")
    assert Path(adapter).is_relative_to(packages)


def follow_in_project(terminal: Terminal, block: Block) -> None:
    if path := cloudburst_tutorial.path_of(block):
        (terminal.directory / "lamps" / path).write_text(block.text)
    else:
        terminal.follow(block)


def copy_of_store(terminal: Terminal) -> Path:
    """Freeze the store of the tutorial's cluster, and copy its files."""
    state = json.loads(terminal.succeed("aft cluster status --json"))
    os.kill(state["store_pid"], signal.SIGSTOP)
    directory = Path(state["nodes"][0]["ipc_dir"]).parents[1]
    return shutil.copytree(directory / "store/data", terminal.place / "kept")


def start_anna(terminal: Terminal, data: Path | None = None) -> Server:
    server = Server(ip=terminal.here("10.0.0.7"), offset="0", routing_threads=4, data=data)
    terminal.resources.callback(server.kill)
    return server


def test_the_excerpts_on_other_pages_are_from_the_tutorial() -> None:
    tutorial = "".join(block.text for block in blocks_of(cloudburst_tutorial.PAGE))
    readme = blocks_of("README.md")
    excerpts = [
        next(block for block in readme if "--cloudburst" in block.text),
        next(block for block in readme if block.language == "python"),
        blocks_of("docs/cloudburst/versions.md")[0],
    ]
    lines = [line for block in excerpts for line in block.text.splitlines()]
    assert [line for line in lines if line not in tutorial] == []


@pytest.mark.own_network
def test_the_tutorial_and_the_deployment_work_on_one_store(terminal: Terminal) -> None:
    installation, *steps, removal = blocks_of(cloudburst_tutorial.PAGE)
    assert "pip install" in installation.text
    assert removal.text == "aft cluster down\n"
    install_wheel(terminal)
    for block in steps:
        follow_in_project(terminal, block)
    terminal.succeed("aft cluster stop && aft cluster up")
    data = copy_of_store(terminal)
    terminal.follow(removal)

    with Reader(start_anna(terminal, data).routing) as store:
        assert load(store.lww("revenue").value) == 3000
    for block in blocks_of("docs/cloudburst/deploy.md"):
        terminal.follow(block)


def provide_checkouts(terminal: Terminal, installation: Installation) -> None:
    """Put the checkouts and their Python where the page expects them, and install the adapter."""
    paths = installation.path.split(os.pathsep)
    (terminal.directory / "src/anna/client").mkdir(parents=True)
    (terminal.directory / "src/cloudburst").symlink_to(paths[0])
    (terminal.directory / "src/anna/client/python").symlink_to(paths[-1])
    messages = installation.environment(terminal.place)["STANDIN_MESSAGES"]
    programs = f"{terminal.place}/bin:{Path(installation.python).parent}"
    terminal.succeed(f"export STANDIN_ANNA_APART=1 STANDIN_MESSAGES={messages} PATH={programs}:$PATH")
    terminal.succeed("export PYTHONPATH=~/python")


def provide_old_installation(terminal: Terminal) -> None:
    """Start Anna with the old data, and write the file of each machine."""
    start_anna(terminal)
    terminal.succeed(f"python3 -c '{terminal.here(OLD_DATA)}'")
    for role, ip in [("scheduler", "10.0.0.9"), ("executor", "10.0.0.21")]:
        (terminal.directory / f"{role}.yml").write_text(terminal.here(OLD_CONFIGURATION.format(ip=ip)))
        terminal.replacements[f"{role} conf/cloudburst-config.yml"] = f"{role} {role}.yml"


@pytest.mark.own_network
@pytest.mark.parametrize("store", ["redis", "anna"])
@pytest.mark.parametrize("kind", ["stand-in", "checkout"])
def test_an_existing_cloudburst_moves_with_its_data(terminal: Terminal, kind: str, store: str) -> None:
    provide_checkouts(terminal, checkout() if kind == "checkout" else Installation())
    program, cluster, trial, copy, *replacement = blocks_of("docs/cloudburst/move.md")
    for block in (program, cluster, trial):
        terminal.follow(block)

    provide_old_installation(terminal)
    if store == "redis":
        redis = cloudburst_stores.start("redis", terminal.place, terminal.resources).server
        terminal.replacements["redis://10.0.0.8"] = redis.url
        terminal.follow(copy)
    else:
        of_redis = "--storage redis --redis-url redis://10.0.0.8 --redis-prefix cloudburst:"
        terminal.replacements[of_redis] = terminal.here("--storage anna --anna-routing 10.0.0.7")
    for block in replacement:
        terminal.follow(block)

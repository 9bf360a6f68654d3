"""A reader follows the tutorial and then the deployment page, block by block, and keeps the store."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
from pathlib import Path

import pytest

from anna import Reader, Server
from cloudburst_cluster import Installation, checkout, load
from page_terminal import Terminal
from pages import blocks_of


def prepare(terminal: Terminal, installation: Installation) -> None:
    """Put the checkouts and their Python where the tutorial expects them."""
    paths = installation.path.split(os.pathsep)
    (terminal.directory / "src/anna/client").mkdir(parents=True)
    (terminal.directory / "src/cloudburst").symlink_to(paths[0])
    (terminal.directory / "src/anna/client/python").symlink_to(paths[-1])
    messages = installation.environment(terminal.place)["STANDIN_MESSAGES"]
    programs = f"{terminal.place}/bin:{Path(installation.python).parent}"
    terminal.succeed(f"export STANDIN_ANNA_APART=1 STANDIN_MESSAGES={messages} PATH={programs}:$PATH")


def copy_of_store(terminal: Terminal) -> Path:
    """Freeze the store of the tutorial's cluster, and copy its files."""
    state = json.loads(terminal.succeed("aft cluster status --json"))
    os.kill(state["store_pid"], signal.SIGSTOP)
    directory = Path(state["nodes"][0]["ipc_dir"]).parents[1]
    return shutil.copytree(directory / "store/data", terminal.place / "kept")


@pytest.mark.own_network
@pytest.mark.parametrize("kind", ["stand-in", "checkout"])
def test_the_tutorial_and_the_deployment_work_on_one_store(place: Path, kind: str) -> None:
    installation = checkout() if kind == "checkout" else Installation()
    tutorial = blocks_of("docs/cloudburst.md")
    (readme,) = (block for block in blocks_of("README.md") if "--cloudburst" in block.text)
    assert tutorial[0].text.startswith(readme.text)
    (sell,) = (block for block in tutorial if block.text.startswith("# sell.py"))
    excerpt = next(block for block in blocks_of("README.md") if block.language == "python")
    assert set(excerpt.text.splitlines()) <= set(sell.text.splitlines())
    # That page calls the same method as a function, which also takes Cloudburst's connection.
    excerpt = next(iter(blocks_of("docs/cloudburst/versions.md")))
    assert excerpt.text.replace("aft_cloudburst.deploy(connection, ", "client.deploy(") in sell.text
    assert tutorial[-1].text == "aft cluster down\n"
    with contextlib.closing(Terminal(place)) as terminal:
        prepare(terminal, installation)
        for block in tutorial[:-1]:
            terminal.follow(block)
        data = copy_of_store(terminal)
        terminal.follow(tutorial[-1])

        server = Server(ip=terminal.here("10.0.0.7"), offset="0", routing_threads=4, data=data)
        terminal.resources.callback(server.kill)
        with Reader(server.routing) as store:
            assert load(store.lww("visits").value) == 301
        # The page installs the adapter with pip.
        terminal.succeed("export PYTHONPATH=$PYTHONPATH:~/python")
        for block in blocks_of("docs/cloudburst/deploy.md"):
            terminal.follow(block)

"""Calls whose runs a test can count, hold and break, and whose commits it can tell apart."""

from __future__ import annotations

import contextlib
import importlib.util
import sys
import uuid
from pathlib import Path

import aft_cloudburst

from cloudburst_cluster import PATIENCE_S
from daemon import until

WORK = "work"
#: The keys of the records of stored calls begin with this.
RECORDS = "_aft.cloudburst/call/"


def _load_functions():
    file = Path(__file__).with_name("application") / "order_functions.py"
    spec = importlib.util.spec_from_file_location(file.stem, file)
    module = sys.modules[file.stem] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


functions = _load_functions()


def deploy(client, function=functions.work, name=WORK) -> int:
    """Deploy a DAG whose only function is called `work`."""
    return client.deploy(name, {WORK: function})


class Order:
    """One operation. Each of its runs has a random name, which it writes as a key and returns."""

    def __init__(self, place: Path, *, is_held: bool = False, has_id: bool = False) -> None:
        self.folder = place / uuid.uuid4().hex
        (self.folder / "runs").mkdir(parents=True)
        self.arguments = {WORK: [str(self.folder)]}
        self.options = {"client_id": self.folder.name} if has_id else {}
        self.future = ""
        if is_held:
            (self.folder / "held").touch()

    def submit(self, client, dag=WORK, **options) -> Order:
        self.future = client.call_dag(dag, self.arguments, **self.options, **options).id
        return self

    def invoke(self, client, dag=WORK):
        return client.call_dag(dag, self.arguments, direct_response=True, **self.options)

    def as_continuation(self) -> aft_cloudburst.Continuation:
        return aft_cloudburst.Continuation(WORK, self.arguments)

    def runs(self) -> list[str]:
        return [file.name for file in (self.folder / "runs").iterdir()]

    def wait_for_runs(self, count: int = 1) -> Order:
        until(lambda: len(self.runs()) >= count, PATIENCE_S)
        return self

    def release(self) -> None:
        (self.folder / "held").unlink(missing_ok=True)

    def release_present_runs(self) -> None:
        """Later runs are still held."""
        for run in self.runs():
            (self.folder / "runs" / run).write_text("released")

    def set_broken(self, is_broken: bool) -> None:
        """A run raises if the order is broken when it begins."""
        if is_broken:
            (self.folder / "broken").touch()
        else:
            (self.folder / "broken").unlink(missing_ok=True)

    def commits(self, client) -> list[str]:
        """The runs that have taken effect."""
        return [*client.get_objects(self.runs())]

    def check_done_once(self, client) -> None:
        result = client.future(self.future).get()
        assert self.commits(client) == [result]


@contextlib.contextmanager
def occupied(client, place: Path, executors: int = 2):
    """Hold a call on each executor during the block, so that further calls stay in the backlog."""
    holders = [Order(place, is_held=True) for _ in range(executors)]
    try:
        for holder in holders:
            holder.submit(client).wait_for_runs()
        yield holders
    finally:
        for holder in holders:
            holder.release()


def wait_until_idle(client) -> None:
    """Wait until the client's scheduler has no unfinished call."""
    until(lambda: not client.calls()["oldest"], PATIENCE_S)


def story_of(client, name: str):
    """Wait until the client's scheduler knows a call, and return what `calls` says of it."""

    def look():
        with contextlib.suppress(aft_cloudburst.NotFound):
            return client.calls(name)["calls"][0]
        return None

    return until(look, PATIENCE_S)

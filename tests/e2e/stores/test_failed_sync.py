"""A write to the disk failed, then the process died, and then the power failed."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Mapping
from pathlib import Path

import pytest
from aft._wire import anna_pb2 as anna

from daemon import Daemon, until
from wire import COMMITTED, Raw, lww


def fail_power(daemon: Daemon) -> None:
    """Reduce the journals to what the disk has of them."""
    daemon.kill()
    for journal in [*daemon.data.rglob("*.jnl")]:
        disk = journal.with_name(journal.name + ".disk")
        if disk.exists():
            shutil.copyfile(disk, journal)
            disk.unlink()


@pytest.mark.parametrize("dies", [True, False], ids=["restarted", "going on"])
def test_what_was_told_after_a_failed_sync_survives_the_power(
    launch: Callable[..., Daemon], place: Path, shim: Path, dies: bool
) -> None:
    broken = place / "broken"
    environment: Mapping[str, str] = {"LD_PRELOAD": str(shim), "AFT_TEST_BROKEN": str(broken)}

    def serve() -> Daemon:
        return launch(environment=environment).wait_until_ready()

    daemon = serve()
    with Raw(daemon.ipc) as raw:
        raw.put({"before": b"v"})
        tid = raw.start("once").id
        raw.put({"k": b"v"}, tid)
        broken.touch()
        raw.push["commit"].send(raw.commit_request(tid))
        until(lambda: "the store failed" in daemon.logged())
    if dies:
        daemon.kill()
    broken.unlink()
    if dies:
        daemon = serve()
    with Raw(daemon.ipc) as raw:
        # The outcome may be either of the two, but it must not change.
        told = until(lambda: raw.start("once")).status
        seen = raw.get("k")["k"]
        raw.put({"after": b"v"})
    fail_power(daemon)
    with Raw(launch(name="last").wait_until_ready().ipc) as raw:
        assert raw.get(["before", "after"]) == {"before": b"v", "after": b"v"}
        assert raw.get("k")["k"] == seen
        if told == COMMITTED:
            assert seen == b"v"
            assert raw.start("once").status == COMMITTED


def test_a_batch_whose_sync_was_cut_short_by_a_kill(
    launch: Callable[..., Daemon], place: Path, shim: Path
) -> None:
    """Only the journal has the batch, and that part of the journal is only in the kernel's memory."""
    broken = place / "broken"
    environment = {"LD_PRELOAD": str(shim), "AFT_TEST_BROKEN": str(broken)}
    daemon = launch(environment=environment).wait_until_ready()
    with Raw(daemon.ipc) as raw:
        raw.put({"before": b"v"})
        broken.touch()
        request = raw.request("put", None)
        request.tuples.add(key="k", lattice_type=anna.LWW, payload=lww(b"v"))
        raw.push["put"].send(request.SerializeToString())
        until(lambda: "the store failed" in daemon.logged())
    daemon.kill()
    # As if the process had been killed before it learned of the failure.
    (daemon.data / "unsynced").unlink(missing_ok=True)
    broken.unlink()
    daemon = launch(environment=environment).wait_until_ready()
    with Raw(daemon.ipc) as raw:
        seen = raw.get("k")["k"]
    fail_power(daemon)
    with Raw(launch(name="last").wait_until_ready().ipc) as raw:
        assert raw.get(["before", "k"]) == {"before": b"v", "k": seen}

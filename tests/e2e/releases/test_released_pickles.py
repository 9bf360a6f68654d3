"""What the Python client of a release has pickled loads with today's client, and works."""

from __future__ import annotations

import asyncio
import json
import pickle
import pkgutil
import subprocess
import sys
import tempfile

import aft
import pytest
from aft import dag
from aft._flows.attempts.key_uses import KeyUses
from aft.testing import FakeAft

from releases import LAST, RELEASES, extract, start_program


@pytest.mark.parametrize("version", RELEASES)
def test_the_pickles_of_a_release_load(version, tmp_path):
    with tempfile.TemporaryDirectory(prefix="aft") as ipc_dir:
        program = start_program(extract(version, tmp_path, "python/aft"), "pickles.py", ipc_dir)
        names, objects = (
            {name: pickle.loads(bytes.fromhex(text)) for name, text in part.items()}
            for part in json.loads(program.communicate()[0])
        )
    assert len(names) > 20
    # This one was the decorator for plain functions only, which `aft.decorator` still has.
    assert callable(names.pop("aft:transactional"))
    assert names == {name: pkgutil.resolve_name(name) for name in names}

    assert objects["token"] == aft.Token("a.1", "node", (b"commit",))
    assert objects["result"] == aft.Result("id", 7, False, 1)
    assert objects["policy"] == aft.RetryPolicy(3)
    assert (type(objects["error"]), objects["error"].id) == (aft.OutcomeUnknown, "id")
    with aft.use(FakeAft().client()):
        assert "Transaction" in objects["function"]()
    # The directory is gone. A client that finds this out has all that it needs.
    with pytest.raises(aft.SidecarAway, match=ipc_dir):
        asyncio.run(objects["async client"].get("lamp"))
    if version == "0.1.0":
        return

    assert objects["message"] == aft.Message("17", "orders", b"lamp")
    assert objects["info"] == aft.SidecarInfo("0.2.0", "serializable", True, 1, 2, 3)
    assert objects["credentials"] == aft.Credentials(token="secret")
    assert repr(objects["client"]) == repr(aft.Client(ipc_dir, isolation="serializable", codec=aft.JSON))
    assert "127.255.0.1:1" in repr(objects["remote client"])
    assert "127.255.0.1:1" in repr(objects["remote async client"])
    with pytest.raises(aft.SidecarAway, match=ipc_dir):
        objects["map"].get("lamp")
    with pytest.raises(aft.SidecarAway, match=ipc_dir):
        asyncio.run(objects["async map"].get("lamp"))


def test_the_last_release_loads_what_todays_plans_and_workers_pickle(tmp_path):
    """During an upgrade, tasks and replies travel in both directions."""
    message = aft.Message("17", "orders", b"lamp")
    sent = pickle.dumps([aft.Client(tmp_path), dag.Reply(message, _uses=KeyUses({"stock"}))])
    program = "import pickle, sys; _, reply = pickle.load(sys.stdin.buffer); print(*reply._uses.read)"
    tree = extract(LAST, tmp_path, "python/aft")
    shown = subprocess.check_output([sys.executable, "-c", program], input=sent, cwd=tree / "python")
    assert shown == b"stock\n"

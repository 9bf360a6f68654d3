"""Small stores with known contents. `tests/fixtures` keeps stores of earlier versions of aft."""

from __future__ import annotations

import dataclasses
import gzip
import json
import random
import tarfile
from collections.abc import Mapping
from pathlib import Path

import aft
import pytest
from aft._wire import anna_pb2

import cloud
from door import Door, delete, get, put
from ministack import Ministack
from wire import ABORTED, COMMITTED, Raw

FIXTURES = Path(__file__).parents[2] / "fixtures"
LARGE = bytes(range(250)) * 400
#: The last value of each key.
VALUES = {"a": b"2", "b/c": b"1", "empty": b"", "large": LARGE, "named": b"v", "never": None}
#: Further values in the stores of releases and of PostgreSQL. Some stores keep long keys in another way.
LONG_KEYS = {"long/" + "k" * size: b"%d" % size for size in (200, 1_100, 20_000)}
#: Transaction ids that the client chose, with their outcomes.
OUTCOMES = {"fixture-committed": COMMITTED, "fixture-read-only": COMMITTED, "fixture-aborted": ABORTED}
#: The outcomes in the fixtures are older than the default retry window.
KEEP_OUTCOMES = ("--retry-window", "1000000000")
#: With these options, a sidecar deletes neither the superseded version of `a` nor an outcome.
KEEP_ALL = ("--collect-garbage", "false", *KEEP_OUTCOMES)
#: One request that is the whole work of its id. Release 0.3.0 stores a digest of it, lifetime included.
WHOLE_STEP = put("whole", ttl_ms=3 * 10**12)
WHOLE_ONCE = {"id": "fixture-whole"}
#: The machine of the stored Cloudburst applications.
CLOUDBURST_IP = "127.0.0.2"


def write(raw: Raw) -> None:
    """Write the contents that `VALUES` and `OUTCOMES` describe."""
    raw.write({"a": b"1", "b/c": b"1"})
    raw.write({"a": b"2", "empty": b""})
    raw.write({"large": LARGE})
    raw.write({"named": b"v"}, "fixture-committed")
    reader = raw.start("fixture-read-only").id
    assert raw.get("a", reader) == {"a": b"2"}
    raw.end(reader)
    aborted = raw.start("fixture-aborted").id
    raw.put({"never": b"x"}, aborted)
    assert raw.abort(aborted).status == ABORTED
    # The question makes the outcome final, and stores the outcome.
    assert raw.commit("fixture-aborted").status == ABORTED


def check(raw: Raw, outcomes: Mapping[str, int] = OUTCOMES) -> None:
    """Check that the sidecar reads the contents, and that it goes on with the store."""
    assert raw.get(list(VALUES)) == VALUES
    for name, outcome in outcomes.items():
        assert raw.commit(f"{name}.look").status == outcome, name
    raw.write({"a": b"3", "new": LARGE})
    assert raw.get(["a", "b/c", "new"]) == {"a": b"3", "b/c": b"1", "new": LARGE}


def check_additions(client: aft.Client) -> None:
    """Check the contents that `release_programs/fill_0_2_0.py` writes."""
    living = {"k/again": b"6", "k/kept": b"1", "k/lives": b"4", "k/ordered": b"lamp"}
    ended = {"k/deleted": None, "k/expired": None}
    assert client.get_many([*living, *ended]) == living | ended
    assert dict(client.items("k/")) == living
    replay = client.run(lambda _: pytest.fail("ran again"), id="fixture-result", fingerprint="lamp")
    assert (replay.replayed, replay.value) == (True, {"number": 17, "items": ["lamp"]})
    # The messages stay in the store, because this group acknowledges none.
    assert next(client.consume("orders", "first only")).payload == b"first"
    assert [message.payload for message in client.consume("orders", aft.new_id())] == [
        b"first",
        b"second",
    ]


def check_identities(client: aft.Client, door: Door) -> None:
    """Check the contents that `release_programs/fill_0_3_0.py` and `WHOLE_STEP` write."""
    work = {"id": "fixture-named", "scope": "billing"}
    assert client.run(lambda _: pytest.fail("ran again"), name="bill", **work).value == (1, b"tagged")
    with pytest.raises(aft.IdReused):
        client.run(lambda _: pytest.fail("ran again"), name="refund", **work)
    assert next(client.consume("letters", "declared")).payload == b"kept"
    assert door.do(WHOLE_STEP, once=WHOLE_ONCE).replayed
    assert door.refusal(put("whole", b"other"), once=WHOLE_ONCE) == ("ID_REUSED", "steps")


@dataclasses.dataclass
class Receipt:
    total: int


def check_queue_and_locks(client: aft.Client) -> None:
    """Check the contents that `release_programs/fill_0_4_0.py` writes."""
    replay = client.run(lambda _: pytest.fail("ran again"), id="fixture-typed", returns=Receipt)
    assert replay.value == Receipt(5)
    # The fixtures are years old, so the delayed message is due.
    waiting = [(message.payload, message.key) for message in client.peek("jobs", "workers")]
    assert waiting == [(b"keyed", "customer"), (b"delayed", None)]
    assert [one.payload for one in client.peek("prints", "printer", dead_letters=True)] == [b"dead"]
    # Only a store with isolation levels has the lock.
    if token := client.get("fixture-lock"):
        with client.lock("fixture-lock", wait=0) as lock:
            assert lock.token > int(token)


def check_pools(client: aft.Client) -> None:
    """Check the contents that `release_programs/fill_0_5_0.py` writes."""
    assert {one.payload for one in client.peek("mails", "senders")} == {b"failed", b"waiting"}
    assert [status.backlog for status in client.groups("mails")] == [2]


def check_chains_and_jobs(client: aft.Client) -> None:
    """Check the contents that `release_programs/fill_0_6_0.py` writes."""
    staged = random.Random(6).randbytes(2000)
    assert dict(client.items("chain/")) == {"chain/committed": staged}
    assert client.run(lambda _: pytest.fail("ran again"), id="fixture-chain-committed").replayed
    # A new token needs the secret that the release has stored.
    with client.step(token_chars_max=2000, id=aft.new_id(), name="first") as first:
        first.put("staged again", staged)
    with client.step(first.token, name="last") as last:
        assert last.get("staged again") == staged
        last.commit()
    (message,) = client.peek("bills", "printers")
    # Without isolation levels, a history has a lifetime, and the fixtures are years old.
    errors = [] if client.info().isolation == "read-atomic" else ["out of paper"]
    assert [delivery.error for delivery in message.history] == errors
    (group,) = client.groups("bills")
    assert (group.is_paused, group.limit) == (True, 3 if group.shared else None)


def check_named_steps(client: aft.Client) -> None:
    """Check the contents that `release_programs/fill_0_7_0.py` writes."""
    found = dict(client.items("steps/"))
    assert found.pop("steps/staged") == random.Random(7).randbytes(2000)
    # The branches have added to one key if the writing store had isolation levels.
    assert found in ({"steps/revenue": b"30"}, {"steps/charge": b"15", "steps/pack": b"15"})
    replay = client.run(lambda _: pytest.fail("ran again"), id="fixture-steps")
    assert (replay.replayed, replay.value) == (True, "shipped")
    # An attempt that begins after the abort commits.
    client.run(lambda txn: txn.put("steps again", b"1"), id="fixture-aborted-steps")
    assert client.get("steps again") == b"1"


def check_aborted_attempts(client: aft.Client) -> None:
    """Check the contents that `release_programs/fill_0_8_0.py` writes."""
    assert dict(client.items("stragglers/")) == {}
    client.run(lambda txn: txn.put("stragglers again", b"1"), id="fixture-stragglers")
    assert client.get("stragglers again") == b"1"


def write_sets(door: Door) -> None:
    """Write the sets that release 0.9.0 has added to the stores with isolation levels."""
    door.do({"merge": {"key": "sets/plain", "members": [b"a"]}})
    door.do({"merge": {"key": "sets/plain", "claims": [b"b"]}})
    door.do({"merge": {"key": "sets/ordered", "members": [b"2", b"1"], "is_ordered": True}})
    door.do({"merge": {"key": "sets/renewed", "claims": [b"old"]}})
    door.do(delete("sets/renewed"))
    door.do({"merge": {"key": "sets/renewed", "members": [b"new"]}})


def check_sets(door: Door) -> None:
    """Check the contents that `write_sets` writes."""
    found = door.do(get("sets/plain", "sets/ordered", "sets/renewed", sets=True)).results[0].entries
    assert [(one.lattice, sorted(anna_pb2.SetValue.FromString(one.value).values)) for one in found] == [
        (anna_pb2.SET, [b"a", b"b"]),
        (anna_pb2.ORDERED_SET, [b"1", b"2"]),
        (anna_pb2.SET, [b"new"]),
    ]
    claim = {"merge": {"key": "sets/plain", "claims": [b"b"]}}
    assert door.refusal(claim) == ("PRECONDITION_FAILED", "member_exists")


def extend_a_set(door: Door) -> None:
    """Add so many members to a set of `write_sets` that its own ones move into a segment."""
    added = [b"%020d" % number for number in range(500)]
    door.do({"merge": {"key": "sets/plain", "members": added}})
    extended = door.do(get("sets/plain", sets=True)).results[0].entries[0]
    assert list(anna_pb2.SetValue.FromString(extended.value).values) == [*added, b"a", b"b"]


def pack(directory: Path, target: Path) -> None:
    """Keep a directory as a fixture, without the names of its owners."""

    def anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid = member.gid = member.mtime = 0
        member.uname = member.gname = ""
        return member

    with tarfile.open(target, "w:xz") as archive:
        archive.add(directory, ".", filter=anonymous)


def unpack(name: str | Path, directory: Path) -> None:
    with tarfile.open(FIXTURES / name) as archive:
        archive.extractall(directory)


def save(store: Ministack, target: Path) -> None:
    """Keep all items of a table, or all objects of a bucket, as a fixture."""
    lines = [json.dumps(content) for content in cloud.read_all(store)]
    target.write_bytes(gzip.compress("\n".join(lines).encode(), mtime=0))


def load(name: str | Path, store: Ministack) -> None:
    """Create the table or the bucket with the contents of a fixture."""
    cloud.create(store)
    for line in gzip.decompress((FIXTURES / name).read_bytes()).decode().splitlines():
        cloud.put(store, json.loads(line))

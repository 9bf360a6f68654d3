"""The step `merge` on the stores without plain keys, and in a copy of Anna."""

import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from aft._wire import anna_pb2

from anna import storage
from children import options_of
from daemon import BINARY
from door import delete, get
from ports import free_offset


def merge(*members, **fields):
    return {"merge": {"key": "set", "members": members, **fields}}


def members_in(response):
    return list(anna_pb2.SetValue.FromString(response.results[0].entries[0].value).values)


def members(door):
    return members_in(door.do(get("set", sets=True), fresh=True))


@pytest.fixture(params=["embedded", "redis", "postgres"])
def doors(request, stores, start, door_of):
    """Two clients. On a shared store, their nodes do not gossip."""
    if request.param == "embedded":
        return [door_of(daemon) for daemon in [start()] * 2]
    store = options_of(stores.url(request.param))
    return [door_of(start(*store, "--port-offset", free_offset(), name=name)) for name in "ab"]


def test_concurrent_merges_lose_no_member(doors):
    parts = [[b"%d/%02d" % (side, number) for number in range(30)] for side in range(2)]

    def add(door, part):
        for member in part:
            door.do(merge(member, is_ordered=True))

    with ThreadPoolExecutor() as pool:
        list(pool.map(add, doors, parts))
    response = doors[0].do(get("set", sets=True), fresh=True)
    assert response.results[0].entries[0].lattice == anna_pb2.ORDERED_SET
    assert members_in(response) == parts[0] + parts[1]


@pytest.mark.parametrize(
    ("step", "refusal"),
    [
        (merge(b"a", is_update=True), ("CONFLICT", "conflict")),
        (merge(claims=[b"a"]), ("PRECONDITION_FAILED", "member_exists")),
    ],
)
def test_only_one_of_two_checked_merges_commits(doors, step, refusal):
    first, second = (door.do(get("set", sets=True), begin={}).attempt for door in doors)
    doors[0].do(step, attempt=first, commit={})
    assert doors[1].refusal(step, attempt=second, commit={}) == refusal
    assert members(doors[1]) == [b"a"]


def test_a_deleted_set_has_only_its_new_members(doors):
    doors[0].do(merge(b"old"))
    doors[1].do(delete("set"), fresh=True)
    doors[0].do(merge(b"new"))
    assert members(doors[1]) == [b"new"]


def test_a_copy_of_anna_has_only_the_new_members_of_a_deleted_set(serve, server, start, door_of, place):
    door = door_of(serve("--anna-isolation"))
    for step in merge(b"direct"), merge(claims=[b"old"]), delete("set"), merge(b"new"):
        door.do(step)
    backup = [BINARY, "backup", "--known-keys-only", *storage(server), place / "backup"]
    subprocess.run(backup, check=True)
    assert members(door_of(start(data=place / "backup", name="copy"))) == [b"new"]

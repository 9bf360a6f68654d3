"""The step `merge` on the stores without plain keys, on Anna, and in a copy of Anna."""

import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from aft._wire import anna_pb2

from anna import ReaderAt, storage
from children import options_of
from daemon import BINARY, until
from door import delete, get, put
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


@pytest.mark.parametrize("step", [merge(b"a"), merge(b"a", is_update=True), merge(claims=[b"a"])])
def test_only_one_of_two_merges_commits_if_both_have_read_the_set(doors, step):
    first, second = (door.do(get("set", sets=True), begin={}).attempt for door in doors)
    doors[0].do(step, attempt=first, commit={})
    assert doors[1].refusal(step, attempt=second, commit={}) == ("CONFLICT", "conflict")
    assert doors[1].refusal(merge(claims=[b"a"])) == ("PRECONDITION_FAILED", "member_exists")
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


def merge_directly(server, *added):
    with ReaderAt(server) as store:
        store.put("set", anna_pb2.SET, anna_pb2.SetValue(values=added).SerializeToString())


def published(server):
    with ReaderAt(server) as store:
        return sorted(store.elements("set"))


def test_a_reader_on_anna_sees_the_members_of_other_programs_and_of_no_later_commit(
    serve, server, door_of
):
    door = door_of(serve("--anna-isolation"))
    merge_directly(server, b"adopted")
    before_all = door.do(get("set", sets=True), begin={}).attempt
    door.do(merge(b"adopted", b"first"), put("revenue", b"1"))
    audit = door.do(get("revenue"), begin={}).attempt
    door.do(merge(b"second"), put("revenue", b"2"))
    door.do(merge(b"third"), put("revenue", b"3"))
    merge_directly(server, b"foreign")
    everything = [b"adopted", b"first", b"foreign", b"second", b"third"]
    until(lambda: published(server) == everything)
    assert members_in(door.do(get("set", sets=True), attempt=before_all)) == [b"adopted", b"foreign"]
    assert members_in(door.do(get("set", sets=True), attempt=audit)) == [
        b"adopted",
        b"first",
        b"foreign",
    ]
    assert members(door) == everything


@pytest.mark.parametrize("has_levels", ["true", "false"])
def test_annas_set_gets_a_large_merge_before_its_response_and_none_that_aborts(
    serve, server, door_of, has_levels
):
    door = door_of(serve(f"--anna-isolation={has_levels}"))
    aborted = door.do(merge(b"aborted"), begin={}).attempt
    assert members_in(door.do(get("set", sets=True), attempt=aborted)) == [b"aborted"]
    door.do(attempt=aborted, abort={})
    many = [b"%020d" % number for number in range(100_000)]
    assert door.do(merge(*many)).token
    assert published(server) == many
    door.do(merge(b"last"))
    assert members(door) == [*many, b"last"]


def test_a_copy_of_anna_has_the_segments_of_a_set(serve, server, start, door_of, place):
    door = door_of(serve("--anna-isolation"))
    many = [b"%020d" % number for number in range(1_000)]
    merge_directly(server, b"adopted")
    door.do(merge(*many))
    backup = [BINARY, "backup", "--known-keys-only", *storage(server), place / "backup"]
    subprocess.run(backup, check=True)
    assert members(door_of(start(data=place / "backup", name="copy"))) == [*many, b"adopted"]

"""A function that runs again gets its streams rewound, or does not run."""

from __future__ import annotations

import asyncio
import codecs
import collections
import contextlib
import csv
import dataclasses
import functools
import io
import itertools
import os
import sqlite3
import tempfile
import types
from unittest import mock

import pytest

import aft
from aft import dag
from aft.testing import FakeAft, Fault


@pytest.fixture
def fake():
    fake = FakeAft()
    fake.abort_next_commit()
    with aft.use(fake.client(), fake.async_client()):
        yield fake


@aft.transactional
def count(txn, rows):
    txn.put("rows", b"%d" % len(list(rows)))


class Upload:
    """Has its stream as the uploads of Starlette do."""

    def __init__(self, file):
        self.file = file

    async def read(self):
        return self.file.read()


def test_a_stream_is_rewound_to_where_it_stood(fake):
    with tempfile.NamedTemporaryFile() as file:
        file.write(b"head\n1\n2\n")
        file.seek(len(b"head\n"))
        assert count.once("file", rows=file).attempts == 2
    assert fake.values == {"rows": b"2"}


@dataclasses.dataclass
class Job:
    rows: object


class Form(collections.abc.Mapping):
    """Is no dict, as the forms of Starlette."""

    def __init__(self, **fields):
        self._fields = fields

    def __getitem__(self, name):
        raise AssertionError("a look into a mapping may be a request")

    def __iter__(self):
        raise AssertionError("a look into a mapping may be a request")

    def __len__(self):
        return len(self._fields)


def with_itself(file):
    items = [file]
    items.append(items)
    return items


@pytest.mark.parametrize(
    "holder",
    [
        lambda file: [*(io.BytesIO() for _ in range(500)), file],
        lambda file: {**dict.fromkeys(range(500)), "file": file},
        lambda file: {"event": [Job(types.SimpleNamespace(files={file}))]},
        lambda file: Form(file=file),
        lambda file: collections.UserList([collections.ChainMap({"file": file})]),
        lambda file: {"file": file}.values(),
        lambda file: {"file": file}.items(),
        lambda file: pytest.importorskip("attr").make_class("Job", ["file"], slots=True)(file),
        with_itself,
    ],
)
def test_a_stream_is_found_wherever_the_arguments_hold_it(fake, holder):
    file = io.BytesIO(b"lamp")

    @aft.transactional
    def store(txn, _argument):
        txn.put("body", file.read())

    store(holder(file))
    assert fake.values == {"body": b"lamp"}


def test_an_upload_in_an_event_is_rewound(fake):
    @aft.transactional
    async def store(txn, event):
        await txn.put("body", await event["files"][0].read())

    asyncio.run(store({"files": [Upload(io.BytesIO(b"lamp"))]}))
    assert fake.values == {"body": b"lamp"}


@pytest.mark.parametrize(
    "make",
    [
        lambda: csv.reader(["1", "2"]),
        lambda: (row for row in "12"),
        lambda: iter("12"),
        lambda: map(int, "12"),
    ],
)
def test_a_spent_iterator_raises_and_leaves_the_id_open(fake, make):
    with pytest.raises(aft.InvalidRequest, match="has used up an argument"):
        count.once("file", make())
    assert not count.once("file", make()).replayed
    assert fake.values == {"rows": b"2"}


def test_a_pipe_cannot_be_rewound(fake):
    reader, writer = os.pipe()
    os.write(writer, b"1\n")
    os.close(writer)
    with open(reader, "rb") as pipe, pytest.raises(aft.InvalidRequest, match="BufferedReader"):
        count(pipe)


def test_the_arguments_of_a_partial_and_of_a_plan_count_too(fake):
    with pytest.raises(aft.InvalidRequest, match="used up"):
        fake.client().run(functools.partial(lambda rows, txn: list(rows), iter("12")))
    fake.abort_next_commit()
    assert dag.run(lambda file: file.read(), io.StringIO("lamp")).value == "lamp"


def test_the_arguments_of_a_partial_count_in_run_dag(fake):
    client = fake.client()

    def store(rows, id):  # noqa: A002
        with client.step(id=id, name="first") as txn:
            txn.put("rows", b"%d" % len(list(rows)))
        return aft.Uncommitted(None, txn.token)

    with pytest.raises(aft.InvalidRequest, match="used up"):
        client.run_dag(functools.partial(store, iter("12")), id="file")
    fake.abort_next_commit()
    client.run_dag(functools.partial(store, io.StringIO("1\n2\n")), id="file")
    assert fake.values == {"rows": b"2"}


def test_the_arguments_of_a_partial_count_in_update(fake):
    fake.client().update("body", functools.partial(lambda file, old: file.read(), io.BytesIO(b"lamp")))
    assert fake.values == {"body": b"lamp"}


def test_a_decoder_is_rewound_with_what_it_has_read_ahead(fake):
    @aft.transactional
    def first_line(txn, lines):
        txn.put("line", lines.readline().encode())

    lines = codecs.getreader("utf-8")(io.BytesIO(b"1\n2\n3\n"))
    first_line(lines)
    assert fake.values == {"line": b"1\n"}
    fake.abort_next_commit()
    with pytest.raises(aft.InvalidRequest, match="used up"):
        first_line(lines)


def test_a_seek_that_does_nothing_is_no_rewind(fake):
    class Body(io.BytesIO):
        def seek(self, *_):
            return 0

    with pytest.raises(aft.InvalidRequest, match="used up"):
        count(Body(b"1\n"))


def test_what_a_run_has_not_used_up_is_no_obstacle():
    fake = FakeAft()

    @aft.transactional(client=fake.client())
    def work(txn, rows, numbers, log, context):
        log.write(f"{next(numbers)}")
        txn.get("first")
        return list(rows)

    for rows in (iter("12"), (row for row in "12")):
        fake.fail_next("get", Fault.ABORT)
        with open(os.devnull, "w") as log:
            assert work(rows, itertools.count(), log, mock.MagicMock()) == ["1", "2"]


class Importer:
    def __init__(self, file):
        self.file = file

    def __call__(self, txn):
        txn.put("body", self.file.read())

    store = __call__


def through_helper(file):
    def body():
        return file.read()

    return lambda txn: txn.put("body", body())


def in_holder(file):
    event = {"files": [types.SimpleNamespace(stream=file) for _ in range(20)]}
    return lambda txn: txn.put("body", event["files"][-1].stream.read())


def by_method(file):
    read = file.read
    return lambda txn: txn.put("body", read())


@pytest.mark.parametrize(
    "function_with",
    [
        lambda file: lambda txn: txn.put("body", file.read()),
        lambda file: lambda txn, body=file: txn.put("body", body.read()),
        lambda file: eval("lambda txn: txn.put('body', file.read())", {"file": file}),
        lambda file: Importer(file).store,
        Importer,
        through_helper,
        in_holder,
        by_method,
    ],
)
def test_a_stream_in_a_variable_is_rewound(fake, function_with):
    assert fake.client().run(function_with(io.BytesIO(b"lamp"))).attempts == 2
    assert fake.values == {"body": b"lamp"}


def test_a_stream_in_the_closure_of_a_decorated_coroutine_function_is_rewound(fake):
    upload = Upload(io.BytesIO(b"lamp"))

    @aft.transactional
    async def store(txn):
        await txn.put("body", await upload.read())

    asyncio.run(store())
    assert fake.values == {"body": b"lamp"}


class Rows:
    def __init__(self):
        self.left, self.commits = 2, 0

    def __iter__(self):
        return self

    def __next__(self):
        if not self.left:
            raise StopIteration
        self.left -= 1
        return self.left

    def commit(self):
        self.commits += 1


def test_an_iterator_whose_methods_the_function_calls_is_left_alone(fake):
    rows = Rows()
    assert fake.client().run(lambda txn: (txn.put("key", b""), rows.commit())).attempts == 2


@pytest.mark.parametrize(
    "make",
    [
        Rows,
        lambda: csv.DictReader(["row", "1", "2"]),
        lambda: (row for row in "12"),
        lambda: iter("12"),
        lambda: sqlite3.connect(":memory:").execute("VALUES (1), (2)"),
    ],
)
def test_a_spent_iterator_in_a_closure_raises_and_commits_nothing(fake, make):
    rows = make()
    with pytest.raises(aft.InvalidRequest, match="has used up a variable"):
        fake.client().run(lambda txn: txn.put("rows", b"%d" % len(list(rows))), id="file")
    if isinstance(rows, sqlite3.Cursor):
        rows.connection.close()
    assert fake.values == {}


def test_a_counter_and_a_list_of_actions_go_on_in_the_next_run(fake):
    calls = []
    numbers, actions = iter(range(9)), iter([calls.append, calls.append])
    fake.client().run(lambda txn: (next(actions)(next(numbers)), txn.put("key", b"")))
    assert calls == [0, 1]


def test_logs_counters_and_reused_cursors_in_a_closure_are_left_alone(fake):
    log, numbers, cursor = io.StringIO(), itertools.count(), sqlite3.connect(":memory:").cursor()

    def work(txn):
        log.write(f"{next(numbers)}")
        txn.put("rows", b"%d" % len(list(cursor.execute("VALUES (1), (2)"))))

    with contextlib.closing(cursor.connection):
        fake.client().run(work)
    assert (log.getvalue(), fake.values) == ("01", {"rows": b"2"})

"""The functions that read in loops. `read_page` walks the index at first, and then searches."""

import itertools

import aft
import psycopg

from daemon import BINARY

#: The walk ends within the many versions of a key, unless the page begins behind them.
VERSIONS = {"a": 1, "b": 2, "b\0": 9, "c": 1, "d": 40, "e": 1, "f": 3}
LONG = "e" + "x" * 1_100


def expected_page(values, start, keys_max, read_max, bytes_max):
    keys = [key for key in sorted(values) if key >= start][:keys_max]
    for place, key in enumerate(keys):
        bytes_max -= len(values[key])
        is_read = place < read_max
        yield key.encode(), is_read, values[key] if is_read and bytes_max >= 0 else None


def assert_all_pages(database, values):
    for start, *limits in itertools.product("abcdefg", (1, 2, 3, 4, 20), (1, 3, 20), (0, 9, 99)):
        call = "SELECT c4, c1, c3, c0 FROM aft.read_page(%s, 'z', %s, %s, %s)"
        rows = database.execute(call, (start.encode(), *limits)).fetchall()
        page = [(key, entry is not None, value) for key, entry, value, _ in rows]
        assert page == list(expected_page(values, start, *limits)), (start, limits)
        records = {}
        for key, entry, _, record in rows:
            assert entry is None or key in records.setdefault(entry, record)


def test_a_page_has_each_key_once_however_many_versions_it_has(stores):
    url, values = stores.url("postgres"), {}
    with aft.start(url, program=BINARY) as client, psycopg.connect(url, autocommit=True) as database:
        for number in range(max(VERSIONS.values())):
            written = {key: b"v%02d" % number for key, count in VERSIONS.items() if number < count}
            client.put_many(written)
            values |= written
        assert_all_pages(database, values)
        client.put(LONG, b"long")
        assert_all_pages(database, values | {LONG: b"long"})


def test_a_look_up_answers_in_the_order_of_its_keys_and_sends_a_long_record_once(stores):
    url, wide = stores.url("postgres"), [f"wide/{number}" for number in range(100)]
    with aft.start(url, program=BINARY) as client, psycopg.connect(url, autocommit=True) as database:
        client.put_many(dict.fromkeys([*wide, "a"], b"old"))
        client.put("a", b"new")
        keys = [b"wide/7", b"missing", b"a", b"wide/3", b"a"]
        rows = database.execute("SELECT c0, c1, c3 FROM aft.read_latest(%s, 9)", (keys,)).fetchall()
    records, entries, values = zip(*rows, strict=True)
    assert values == (b"old", None, b"new", b"old", None)
    assert (entries[1], entries[3], entries[4]) == (None, entries[0], entries[2])
    assert (b"wide/3" in records[0], b"wide/3" in records[2], records[3]) == (True, False, None)

"""`aft load`, and the addresses of the commands for data."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import time
from pathlib import Path

import aft
import pytest
import redis

from daemon import BINARY, run, until
from ports import free_offset
from redis_server import Redis

#: A table without quoting. A cell begins with a quote, and a later one ends with an inch mark.
INCHES = b'key\tvalue\na\t"Big lamp\nb\tScreen 55"\n'


def command(daemon, *arguments, given=b""):
    environment = {**os.environ, "AFT_IPC_DIR": str(daemon.ipc)}
    done = subprocess.run(
        [BINARY, *map(str, arguments)], input=given, env=environment, capture_output=True, check=False
    )
    return done.returncode, done.stdout.decode(), done.stderr.decode()


def load(daemon, content, *options):
    status, printed, complaints = command(daemon, "load", "--json", "-", *options, given=content)
    return status, json.loads(printed), complaints


def stored(daemon):
    with aft.Client(daemon.ipc, deadline=60) as client, client.transaction() as txn:
        return dict(txn.items())


def test_the_output_of_scan_loads_again(daemon, start):
    values = {"text": "é\n".encode(), "bytes": b"\xff\x00", "empty": b"", 'a"\nb': b'{"n": 1}'}
    with aft.Client(daemon.ipc, deadline=60) as client:
        client.put_many(values)
    other = start("--storage=memory", name="other")
    assert load(other, command(daemon, "scan", "--json")[1].encode())[2].count("--values") == 4
    lines = command(daemon, "scan", "--json", "--values")[1].encode()
    assert load(other, lines)[:2] == (0, {"written": 4, "earlier": 0, "skipped": 0})
    assert stored(other) == values


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
def test_a_file_in_utf_16_is_stored_as_utf_8(daemon, place, encoding):
    # The file is decoded in parts, which end within some of these characters.
    values = {f"ä{number}": "語😀" * 100 for number in range(500)}
    rows = "".join(f"{key}\t{value}\r\n" for key, value in values.items())
    (place / "rows.txt").write_bytes(f"\ufeffkey\tvalue\r\n{rows}".encode(encoding))
    status, _, complaints = command(daemon, "load", place / "rows.txt")
    assert status == 0, complaints
    assert stored(daemon) == {key: value.encode() for key, value in values.items()}


def test_files_are_read_as_programs_save_them(daemon):
    files = [
        (
            b'\xef\xbb\xbf\r\n{"key": "a", "value": 1e400}\r\n\r\n{"value": {"n": 1}, "key": "b"}',
            (),
            "1e400",
        ),
        (
            b'{"key": "a", "value": "old"}\n{"key": "a", "value": "new"}\n{"key": "b", "value": 1}',
            (),
            "new",
        ),
        (b"key,value\na,1\nb,2", (), "1"),
        (b"\xef\xbb\xbfKey;Value\r\na;1,5\r\n;\r\n\r\nb;2\r\n", (), "1,5"),
        (b'sep=;\nPrices, "new";;\n;;\nvalue; key ;\n"x;""y""\r\nz";a;\n2;b;\n', (), 'x;"y"\r\nz'),
        (b'key\tvalue\ra\t5" disk\rb\t\r', (), '5" disk'),
        (b'value, key\n1, a\n2, "b"\n', (), "1"),
        (b'key, value\na, " 1, 5"\nb, 2\n', (), " 1, 5"),
        (b"key,value\na, 1\nb,2\n", (), " 1"),
        (b"id|name|city\na|Ann|Rome\nb||\n", ("--key-column=ID",), '{"city":"Rome","name":"Ann"}'),
        (b"id,name,city\na,Ann,Rome\nb,,\n", ("--key-column=id", "--value-column=city"), "Rome"),
        (b",key,value\n0,a,pandas\n1,b,2\n", (), "pandas"),
        (b'"","id","n"\n"1","a","R"\n"2","b","2"\n', ("--key-column=id",), '{"n":"R"}'),
        (b",n\na,label\nb,2\n", ("--key-column=",), '{"n":"label"}'),
        (b'{"key": "a", "value": null}\n\xef\xbb\xbf{"key": "b", "value": 1}', (), "null"),
        (b'\xef\xbb\xbf"key","value"\na,joined\n\xef\xbb\xbf"key","value"\nb,2\n', (), "joined"),
        (b"Prices;\nkey;value\na;titled\nPrices;\nKey;Value\nb;2\n", (), "titled"),
        (INCHES, ("--format=unquoted",), '"Big lamp'),
        (INCHES + b"b\t2\n", ("--format=csv",), "Big lamp\nb\tScreen 55"),
        (b'key\tvalue\na\t"two\nlines"\nb\t2\n', (), "two\nlines"),
    ]
    for number, (content, options, _) in enumerate(files):
        assert load(daemon, content, f"--add-prefix={number}/", *options)[0] == 0, content
    found = stored(daemon)
    assert set(found) == {f"{number}/{key}" for number in range(len(files)) for key in "ab"}
    assert [found[f"{number}/a"].decode() for number in range(len(files))] == [a for *_, a in files]


def test_a_file_with_an_error_is_refused_with_line_and_cause(start):
    daemon = start("--storage=memory", "--value-bytes-max=1024")
    good, table = b'{"key": "a", "value": "1"}\n', b"key,value\na,1\n"
    for content, says in [
        (good + b"\n{", "line 3: EOF"),
        (good + b'{"key": "b", "value": "1", "ttl": 5}', "line 2: unknown field `ttl`"),
        (good + b'{"key": "b", "value_base64": "!"}', "line 2: value_base64"),
        (good + b'{"key": "b", "value": [NaN]}', "line 2: JSON has neither NaN"),
        (good + b'{"key": "", "value": "1"}', "line 2: the key is empty"),
        (good + b'{"key": "_aft.results/b", "value": "1"}', "line 2: the sidecar keeps"),
        (good + b" " * (2 << 20) + b"\n" + good, "line 2: the line has more"),
        (good.replace(b"\n", b"\r") * 2, "line 1: the lines end with a carriage return"),
        (table + b"b," + b"x" * 1025, "line 3: the value has more than 1024"),
        (table + b'"b\n",1\nc,1,5\n', "line 5: cell 3 has no column"),
        (table + b"b\n", "line 3: the row has no cell"),
        (table + b'b,"1\nc,2\n', "line 3: a quote is never closed"),
        (table + b'b,"1"5\n', "line 3: text follows a closing quote"),
        (table + b"b,M\xfcller\n", "line 3: the row is not UTF-8"),
        (table + b"value,key\n2,b\n", "line 3: another header"),
        (table + b"\xef\xbb\xbfkey,price\nb,2\n", "line 3: another header"),
        (INCHES, "line 2: a cell in quotes seems to hold further rows"),
        (b"key,n,n\na,1,2\n", "line 1: the header names"),
        (b"a,1\nb,2\n", "--key-column"),
        (table.decode().encode("utf-16") + b"b", "not valid UTF-16"),
        ((table.decode() + "b,\ud83d\n").encode("utf-16", "surrogatepass"), "not valid UTF-16"),
        (table.decode().encode("utf-32"), "UTF-32"),
        (b"[\n" + good + b"]", "JSON array"),
    ]:
        status, report, complaints = load(daemon, content)
        assert status == 1
        assert says in complaints + report["error"]["detail"]
    assert stored(daemon) == {}


def test_indented_json_gets_one_message_with_the_cause(start):
    daemon = start("--storage=memory")
    row = {"key": "a", "value": {"name": "lamp"}}
    compact = json.dumps(row) + "\n"
    indented = [json.dumps(row, indent=indent) + "\n" for indent in (0, 2, "\t")]
    for text in (*indented, indented[1].replace("\n", "\r\n"), compact.replace(", ", ",\n ")):
        status, report, complaints = load(daemon, (compact + text * 2).encode(), "--skip-invalid")
        assert status == 1
        assert "line 2: the object spans several lines" in report["error"]["detail"]
        assert "EOF" not in complaints
    assert stored(daemon) == {}
    # A line that was cut off is one invalid row.
    assert load(daemon, (compact[:12] + "\n" + compact).encode(), "--skip-invalid")[0] == 0
    assert list(stored(daemon)) == ["a"]


def test_a_file_that_is_named_as_json_lines_is_not_taken_for_a_table(daemon, place):
    (place / "rows.jsonl").write_text('# accounts\n{"key": "a", "value": "1"}\n')
    assert "line 1: expected value" in command(daemon, "load", place / "rows.jsonl")[2]
    assert command(daemon, "load", place / "rows.jsonl", "--skip-invalid")[0] == 0
    assert stored(daemon) == {"a": b"1"}


def test_a_last_row_with_totals_gets_a_warning(daemon):
    assert "line 4 looks like a row of totals" in load(daemon, b"key,n\na,1\nb,2\nTotal,3\n")[2]
    assert load(daemon, b"key,n\ntotal,1\nb,2\n")[2] == ""


@pytest.mark.parametrize("delimiter", [b",", b";"])
def test_a_stray_quote_that_may_hide_rows_gets_a_warning(daemon, delimiter):
    status, _, complaints = load(daemon, INCHES.replace(b"\t", delimiter))
    assert (status, "line 2 has a cell in quotes" in complaints) == (0, True)
    assert load(daemon, b'key\tvalue\na\t"1\t2\t3\n4"\n'.replace(b"\t", delimiter))[2] == ""


def test_invalid_rows_are_skipped_on_request(daemon):
    status, report, complaints = load(daemon, b"key,value\na,1\n,2\nb\nc,3\n", "--skip-invalid")
    assert (status, report) == (0, {"written": 2, "earlier": 0, "skipped": 2})
    assert "line 3" in complaints
    # After this fault, the beginning of the next row is not known.
    assert load(daemon, b'key,value\nd,"1\ne,2\nf,"3"\n', "--skip-invalid")[0] == 1
    assert stored(daemon) == {"a": b"1", "c": b"3"}


def test_a_load_goes_on_after_its_last_batch(start, place):
    daemon, file = start("--storage=embedded"), place / "rows.csv"
    keys = [f"k{number:04}" for number in range(2000)]
    file.write_text("key,value\n" + "".join(f"{key},loaded\n" for key in keys))
    arguments = [BINARY, "load", file, "--ipc-dir", daemon.ipc, "--batch=1"]
    with aft.Client(daemon.ipc, deadline=60) as client, subprocess.Popen(arguments) as loading:
        until(lambda: client.get(keys[1]), 60)
        loading.kill()
        client.put(keys[0], b"changed")
    daemon.kill()
    daemon = start("--storage=embedded")
    report = json.loads(command(daemon, "load", file, "--json")[1])
    assert report["earlier"] >= 2
    assert report["written"] == 2000 - report["earlier"] > 0
    assert stored(daemon) == {**dict.fromkeys(keys, b"loaded"), keys[0]: b"changed"}
    assert json.loads(command(daemon, "load", file, "--json")[1])["written"] == 2000
    assert stored(daemon)[keys[0]] == b"loaded"


def interrupt(daemon, source, second_key):
    """Kill a load after its first rows."""
    arguments = [BINARY, "load", source, "--ipc-dir", daemon.ipc, "--batch=1"]
    with aft.Client(daemon.ipc, deadline=60) as client, subprocess.Popen(arguments) as loading:
        until(lambda: client.get(second_key), 60)
        loading.kill()


def test_a_source_that_comes_again_is_loaded_again(daemon):
    for price in (b"10", b"8", b"10"):
        assert load(daemon, b"key,value\nprice," + price)[0] == 0
        assert stored(daemon) == {"price": price}


def test_a_load_knows_of_the_loads_on_other_nodes(start, place):
    server = Redis(place).start()
    try:
        store = ("--storage=redis", "--redis-url", server.url)
        one, two = (start(*store, "--port-offset", free_offset(), name=name) for name in "ab")
        for node, price in [(one, b"10"), (two, b"10"), (two, b"8"), (one, b"10")]:
            assert load(node, b"key,value\nprice," + price)[0] == 0
            assert command(node, "get", "--fresh", "price")[1] == f"{price.decode()}\n"
    finally:
        server.kill()


@pytest.mark.parametrize("between", ["another load", "--again"])
def test_an_interrupted_load_begins_anew(daemon, place, between):
    file = place / "rows.csv"
    file.write_text("key,value\n" + "".join(f"k{number},loaded\n" for number in range(5000)))
    interrupt(daemon, file, "k1")
    if between == "another load":
        assert load(daemon, b"key,value\nk0,other")[0] == 0
    options = ["--again"] * (between == "--again")
    assert json.loads(command(daemon, "load", file, "--json", *options)[1])["earlier"] == 0
    assert set(stored(daemon).values()) == {b"loaded"}


@pytest.mark.parametrize("is_killed", [True, False])
def test_a_load_notices_another_one_between_its_batches(daemon, place, is_killed):
    file = place / "rows.csv"
    file.write_text("key,value\n" + "".join(f"k{number},loaded\n" for number in range(2000)))
    arguments = [BINARY, "load", file, "--ipc-dir", daemon.ipc, "--batch=1"]
    with (
        aft.Client(daemon.ipc, deadline=60) as client,
        subprocess.Popen(arguments, stderr=subprocess.PIPE) as loading,
    ):
        until(lambda: client.get("k1"), 60)
        loading.send_signal(signal.SIGSTOP)
        try:
            assert load(daemon, b"key,value\nk0,other")[0] == 0
            later = f"k{len(stored(daemon)) + 2}"
        finally:
            loading.send_signal(signal.SIGCONT)
        if not is_killed:
            assert b"another load has written" in loading.communicate()[1]
            return
        until(lambda: client.get(later), 60)
        loading.kill()
    status, _, complaints = command(daemon, "load", file)
    assert (status, complaints, set(stored(daemon).values())) == (0, "", {b"loaded"})


@pytest.mark.parametrize("changed", ["a", "z"])
def test_an_interrupted_load_of_redis_goes_on_only_after_unchanged_rows(daemon, place, changed):
    server = Redis(place).start()
    try:
        source = redis.Redis.from_url(server.url)
        values = dict.fromkeys(["a", "z", *(f"k{number}" for number in range(5000))], b"old")
        source.mset(values)
        interrupt(daemon, server.url, "k0")
        source.set(changed, b"new")
        report = json.loads(command(daemon, "load", server.url, "--json")[1])
        assert (report["earlier"] > 0) == (changed == "z")
        assert stored(daemon) == {**values, changed: b"new"}
    finally:
        server.kill()


def test_a_key_outside_of_the_tokens_rights_is_named_before_the_first_write(start, place):
    token = "t" * 40
    (place / "tokens").write_text(f'[[token]]\nname = "shop"\ntoken = "{token}"\nprefixes = ["shop/"]')
    daemon = start("--storage=memory", "--http=127.0.0.1:0", f"--tokens={place / 'tokens'}")
    file = place / "rows.csv"
    arguments = ("load", str(file), "--batch=1", "--ipc-dir", daemon.url("http"))
    file.write_text("key,value\nshop/a,1\nbank/b,2\n")
    refused = run(*arguments, AFT_TOKEN=token)
    assert (refused.returncode, "bank/b" in refused.stderr, stored(daemon)) == (1, True, {})
    file.write_text("key,value\nshop/a,1\n")
    assert (run(*arguments, AFT_TOKEN=token).returncode, stored(daemon)) == (0, {"shop/a": b"1"})


def test_a_value_beyond_the_limit_of_a_transaction_is_named_before_the_first_write(start):
    daemon = start("--storage=memory", "--txn-bytes-max=100KiB")
    status, _, complaints = load(daemon, b"key,value\na,1\nlarge," + b"x" * 200_000, "--batch=1")
    assert (status, '"large"' in complaints, stored(daemon)) == (1, True, {})
    assert load(daemon, b"key,value\nlarge," + b"x" * 50_000)[0] == 0
    assert stored(daemon) == {"large": b"x" * 50_000}


def test_an_empty_file_has_no_rows(daemon):
    assert load(daemon, b"\n", "--key-column=id")[:2] == (0, {"written": 0, "earlier": 0, "skipped": 0})


def test_the_memory_does_not_grow_with_the_file(daemon, place):
    file, peak_kib = place / "rows.csv", 0
    file.write_text(
        "key,value\n" + "".join(f"k{number % 10},{'x' * 8000}\n" for number in range(12_000))
    )
    with subprocess.Popen([BINARY, "load", file, "--ipc-dir", daemon.ipc]) as loading:
        while loading.poll() is None:
            status = Path(f"/proc/{loading.pid}/status").read_text()
            peak_kib = max([peak_kib, *map(int, re.findall(r"RssAnon:\s+(\d+)", status))])
            time.sleep(0.01)
    assert loading.returncode == 0
    assert 0 < 1024 * peak_kib < file.stat().st_size * 2 / 3


def test_the_strings_of_redis_load_with_their_lifetimes(daemon, place):
    server = Redis(place).start()
    try:
        source = redis.Redis.from_url(server.url)
        values = {f"s[1]:{number:04}": b"\xff%d" % number for number in range(2500)}
        source.mset({**values, "s1:other": b"outside"})
        source.hset("s[1]:hash", "field", "value")
        source.set("s[1]:lasting", "value", ex=9_999_999_999)
        arguments = ("load", server.url, "--prefix=s[1]:", "--json")
        status, _, complaints = command(daemon, *arguments)
        assert (status, stored(daemon)) == (1, {})
        assert "key s[1]:hash: the value is a hash" in complaints
        assert "key s[1]:lasting: its lifetime" in complaints
        assert json.loads(command(daemon, *arguments, "--skip-invalid")[1])["written"] == 2500
        source.set("s[1]:later", "value")
        assert json.loads(command(daemon, *arguments, "--skip-invalid")[1])["written"] == 2501
        assert stored(daemon) == {**values, "s[1]:later": b"value"}
        source.psetex("short", 2000, "lived")
        assert command(daemon, *arguments[:2], "--prefix=short")[0] == 0
        until(lambda: command(daemon, "get", "short")[0] == 3)
    finally:
        server.kill()


def test_the_commands_take_each_form_of_address(start):
    daemon = start("--storage=memory", "--http=127.0.0.1:0", "--grpc=127.0.0.1:0")
    http = daemon.url("http")
    forms = [f"unix://{daemon.ipc}", daemon.url("grpc"), f"{http}/\r", http.removeprefix("http://")]
    for number, address in enumerate(forms):
        assert run("put", "key", str(number), AFT_IPC_DIR=address).returncode == 0
        assert command(daemon, "get", "key")[1] == f"{number}\n"
        assert run("scan", "--ipc-dir", address).stdout == "key\n"
    refused = run("get", "key", "--ipc-dir", http.replace("//", "//me:hush@"))
    assert (refused.returncode, "AFT_TOKEN" in refused.stderr, "hush" in refused.stderr) == (
        1,
        True,
        False,
    )


@pytest.mark.parametrize("words", [("alice=90",), ("alice=90", "bob=110")])
def test_an_assignment_is_not_taken_for_a_key(daemon, words):
    status, _, complaints = command(daemon, "put", *words)
    assert (status, stored(daemon)) == (1, {})
    assert "write: aft put alice 90" in complaints
    assert command(daemon, "put", words[0], given=b"1")[0] == 0
    assert command(daemon, "put", "b=c", "2", "d", "e=f")[0] == 0
    assert stored(daemon) == {"alice=90": b"1", "b=c": b"2", "d": b"e=f"}

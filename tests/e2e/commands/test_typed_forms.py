"""Options, addresses and files as people type them: each is understood, or its fault is named."""

from __future__ import annotations

import itertools
import json
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor

import aft
import pytest

from daemon import run, until
from tls import authority, certify


def printed(*arguments, **environment):
    ended = run("sidecar", "--print-config", *arguments, **environment)
    assert ended.returncode == 0, ended.stderr
    return ended


def checked(place, *arguments, **environment):
    return run("dev", "--check-config", "--ipc-dir", str(place / "ipc"), *arguments, **environment)


def test_ordinary_forms_mean_what_the_usual_ones_mean():
    typed = {
        "AFT_STORAGE": "PostgreSQL\r",
        "AFT_CREATE": "1",
        "AFT_LOG_FORMAT": "JSON",
        "AFT_KEYS_MAX": " 7\r",
    }
    usual = (
        "--storage=postgres",
        "--create",
        "--log-format=json",
        "--keys-max=7",
        "--postgres-schema=shop",
    )
    assert printed("--postgres-schema=shop", **typed).stdout == printed(*usual).stdout
    assert "keys-max = 8\n" in printed("--keys-max=8", **typed).stdout
    assert "create = false\n" in printed(AFT_CREATE="False").stdout


def test_a_sidecar_listens_on_a_name_and_on_a_bare_port(start):
    daemon = start("--http", "localhost:0", "--grpc", ":0", "--ip", "localhost", "--log", "warning")
    assert daemon.url("http").startswith("http://127.0.0.1:")
    assert daemon.url("grpc").startswith("grpc://127.0.0.1:")


@pytest.mark.parametrize(
    ("arguments", "environment", "says"),
    [
        ("--redis-url redis://127.0.0.1:1", {}, "add --storage redis"),
        ("", {"AFT_POSTGRES_URL": "postgres://me:hush@127.0.0.1\r"}, "add --storage postgres"),
        ("--storage redis --s3-bucket shop", {}, "add --storage s3"),
        ("--storage redis --peer 127.0.0.2:7777", {}, "write --peer 127.0.0.2"),
        ("--storage redis --peer localhost:7777", {}, "write --peer localhost"),
        ("--storage redis --redis-prefix shop:\r", {}, "carriage return"),
        ("--storage redis", {"AFT_REDIS_PREFIX": '"shop:"'}, "quotes"),
        ("--http :8080 --insecure-listen", {}, "0.0.0.0:8080"),
    ],
)
def test_a_probable_mistake_gets_a_warning(arguments, environment, says):
    warnings = printed(*filter(None, arguments.split(" ")), **environment).stderr
    assert says in warnings
    assert "hush" not in warnings


@pytest.mark.parametrize(
    "arguments",
    [
        "--storage redis --peer 127.0.0.2:7777 --port-offset 7777",
        "--storage redis --data-dir /var/lib/shop",
        "--storage dynamodb --create",
    ],
)
def test_an_intended_option_gets_no_warning(arguments):
    assert printed(*arguments.split()).stderr == ""


def test_a_check_names_each_option_without_effect(place):
    ended = checked(place, "--storage", "memory", "--data-dir", "data")
    assert (ended.returncode, "--data-dir has no effect" in ended.stdout) == (0, True)


@pytest.mark.parametrize(
    ("environment", "says"),
    [
        ({"AFT_STORAGE": "redis", "AFT_REDIS_PREFIX": "shop:\r"}, "carriage return"),
        ({"AFT_DATA_DIR": "data\r"}, "carriage return"),
        ({"AFT_IPC_DIR": "http://127.0.0.1:8080"}, "needs a directory"),
        ({"AFT_IPC_DIR": "localhost:8080"}, "needs a directory"),
        ({"AFT_TXN_TIMEOUT": "10M"}, "minutes or months"),
    ],
)
def test_a_value_that_would_be_misread_is_refused(environment, says):
    ended = run("sidecar", "--print-config", **environment)
    assert (ended.returncode, says in ended.stderr) == (64, True), ended.stderr


@pytest.mark.parametrize(
    ("encoding", "line_end"), [("utf-8-sig", "\r\n"), ("utf-16", "\r\n"), ("latin-1", "\r")]
)
def test_a_configuration_is_read_as_editors_save_it(place, encoding, line_end):
    text = line_end.join(["# für den Laden", "", 'Storage = "Redis"', "keys_max = 7"])
    (place / "aft.toml").write_bytes(text.encode(encoding))
    found = printed("--config", str(place / "aft.toml")).stdout
    assert found == printed("--storage=redis", "--keys-max=7").stdout


def test_a_configuration_with_an_ambiguous_value_is_refused(place):
    for content, says in (
        (b"keys-max = 1\nkeys_max = 2", "twice"),
        (b'data-dir = "f\xfcr"', "UTF-8"),
        (b'\nstorage = ""', 'line 2 (storage): "" is not one of embedded'),
    ):
        (place / "aft.toml").write_bytes(content)
        assert says in run("sidecar", "--print-config", "--config", str(place / "aft.toml")).stderr


def test_pem_files_are_read_or_their_fault_is_named(place):
    def openssl(command):
        subprocess.run(["openssl", *command.split()], cwd=place, check=True, capture_output=True)

    def check(certificate, key):
        files = ("--tls-cert", str(place / certificate), "--tls-key", str(place / key))
        return checked(place, "--http", ":0", *files)

    authority(place, "authority")
    certify(place, "server", "authority")
    for name in ("server.pem", "server.key"):
        text = (place / name).read_text().replace("\n", " \r\n\r\n  ")
        (place / f"saved-{name}").write_bytes(text.encode("utf-8-sig"))
    assert check("saved-server.pem", "saved-server.key").returncode == 0
    openssl("pkcs8 -topk8 -in server.key -passout pass:hush -out locked.key")
    assert "is encrypted" in check("server.pem", "locked.key").stderr
    assert "is not that of the first certificate" in check("authority.pem", "server.key").stderr
    openssl("x509 -in server.pem -signkey server.key -days -1 -out old.pem")
    ended = check("old.pem", "server.key")
    assert (ended.returncode, "--tls-cert: the certificate has expired" in ended.stderr) == (64, True)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_a_token_is_added_in_the_encoding_of_its_file(start, place, encoding):
    file = place / "tokens.toml"
    file.write_bytes("\ufeff# für den Laden".encode(encoding))
    token = run("token", "büro", "--append", str(file)).stdout.strip()
    assert 'name = "büro"' in file.read_text(encoding)
    daemon = start("--http", ":0", "--tokens", str(file))
    with aft.Client(daemon.url("http"), credentials=aft.Credentials(token=token)) as client:
        assert client.get("k") is None


def test_a_new_token_has_the_rights_of_its_entry(start, place):
    file = place / "tokens.toml"
    first = run("token", 'the "reader"', "--read-only")
    file.write_text(first.stdout.rstrip())
    reader = first.stderr.strip().partition("AFT_TOKEN=")[2]
    shop = run("token", "shop", "--prefix", "order/", "--append", str(file)).stdout.strip()
    assert shop not in file.read_text()
    daemon = start("--http", ":0", "--tokens", str(file))
    with aft.Client(daemon.url("http"), credentials=aft.Credentials(token=shop)) as client:
        client.run(lambda txn: txn.put("order/1", b"1"), id="first")
        with pytest.raises(aft.AccessDenied):
            client.put("other", b"1")
    with aft.Client(daemon.url("http"), credentials=aft.Credentials(token=reader)) as client:
        assert client.get("order/1") == b"1"
        with pytest.raises(aft.AccessDenied):
            client.put("order/1", b"2")
    assert "order/1" in json.loads(daemon.admin("/outcome?id=first&owner=shop"))["commit"]["keys"]
    assert json.loads(daemon.admin("/outcome?id=first"))["commit"] is None


def test_commands_of_operators_ask_the_sidecar_of_the_clients(start, place):
    daemon = start()
    assert run("put", "--id", "my-put", "k", "v", "--ipc-dir", str(daemon.ipc)).returncode == 0
    port = daemon.admin_address.rpartition(":")[2]
    for address in (str(daemon.ipc), f"unix://{daemon.ipc}"):
        assert "my-put" in run("explain", "k", AFT_IPC_DIR=address).stdout
    for address in (str(daemon.ipc), f"localhost:{port}", f":{port}", f"http://localhost:{port}/"):
        assert "my-put" in run("explain", "k", "--admin", address).stdout
    assert run("inspect", "--node", str(daemon.ipc)).returncode == 0
    assert "my-put" in run("explain", "k", "--ipc-dir", str(daemon.ipc), AFT_ADMIN=":1").stdout
    other = run("explain", "k", AFT_IPC_DIR=str(daemon.ipc), AFT_ADMIN=":1")
    assert f"not the sidecar in {daemon.ipc}" in other.stderr


@pytest.mark.own_network
def test_the_default_admin_port_does_not_answer_for_another_sidecar(start, place):
    names = (f"{number}-" for number in itertools.count())

    def start_one():
        return start("--storage=memory", "--admin", "127.0.0.1:9464", "--http", ":0", name=next(names))

    # Another test may have the port for a while.
    first = until(lambda: (one := start_one()).admin_address != "none" and one, 60)
    second = start_one()
    assert run("health", AFT_IPC_DIR=first.url("http")).stdout == "ready\n"
    for address, says in (
        (str(second.ipc), "has no admin endpoint"),
        (second.url("http"), "give its --admin"),
        (str(place / "third"), f'serves "{first.ipc}"'),
    ):
        ended = run("explain", "k", AFT_IPC_DIR=address)
        assert (ended.returncode, says in ended.stderr) == (1, True), ended.stderr


def test_the_page_tells_a_duplicate_to_keep_its_id(daemon):
    def duplicate():
        with aft.Client(daemon.ipc) as other:
            other.run(lambda txn: txn.put("k", b"2"), id="order-17")

    def overtaken():
        with aft.Client(daemon.ipc) as client, client.transaction(id="order-17") as txn:
            txn.get("a")
            with ThreadPoolExecutor() as pool:
                pool.submit(duplicate).result()
            txn.get("b")

    with pytest.raises((aft.TransactionAborted, aft.AlreadyCommitted)):
        overtaken()
    errors = until(lambda: json.loads(daemon.admin("/overview"))["errors"], 60)
    assert all(re.search("under the same id|read its results", error["advice"]) for error in errors)


def test_the_help_begins_with_the_daily_commands():
    listing = run("--help").stdout.partition("Commands:\n")[2]
    assert re.findall(r"^ +([\w ]+?)(?::$|  )", listing, re.MULTILINE)[:3] == [
        "Daily work",
        "dev",
        "get",
    ]
    assert re.findall(r"^  ([a-z]+)", listing.partition(" Set up a shell:")[2], re.MULTILINE) == [
        "completions",
        "man",
    ]

"""What operators see of the queue: the metrics, `aft top` and `aft queue`."""

from __future__ import annotations

import json
import re
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from anna import Server, storage
from daemon import Daemon, run, until
from door import Door
from ports import free_offset
from redis_server import Redis

PAUSE_MIN_S = 5
MAIL = {"topic": "orders", "group": "mail"}


@pytest.fixture
def daemon(start: Callable[..., Daemon]) -> Daemon:
    return start("--storage=memory")


@pytest.fixture
def door(daemon: Daemon) -> Iterator[Door]:
    with Door(daemon.ipc) as door:
        yield door


def emit(door: Door, *payloads: bytes, topic: str = "orders", **fields: Any) -> None:
    door.do(*({"emit": {"topic": topic, "payload": payload, **fields}} for payload in payloads))


def give_up(door: Door, *payloads: bytes, error: str = "") -> None:
    """Make dead letters of the group MAIL."""
    door.do({"declare": MAIL | {"deliveries_max": 1, "dead_letter_topic": "failed"}})
    emit(door, *payloads)
    consumer = MAIL | {"consumer": "failing", "host": "web-1:77"}
    messages = door.do({"consume": consumer | {"limit": len(payloads)}}).results[0].messages
    assert len(messages) == len(payloads)
    failed = [one.receipt for one in messages]
    door.do({"consume": consumer | {"failed": failed, "error": error, "closes": True}})


def series(daemon: Daemon, name: str) -> dict[str, float]:
    """The values of a metric by their labels."""
    found = re.findall(rf"^aft_queue_{name}(\{{.*\}}|) (\S+)$", daemon.admin("/metrics"), re.MULTILINE)
    return {labels: float(value) for labels, value in found}


def queue(daemon: Daemon, *words: str, status: int = 0) -> str:
    ended = run("queue", *words, f"--ipc-dir={daemon.ipc}")
    assert ended.returncode == status, ended.stderr
    return ended.stdout


def as_json(daemon: Daemon, *words: str) -> list[Any]:
    return [json.loads(line) for line in queue(daemon, *words, "--json").splitlines()]


def test_the_metrics_follow_a_group_until_it_is_removed(daemon: Daemon, door: Door) -> None:
    give_up(door, b"bad", b"worse")
    emit(door, *[b"due"] * 5)
    emit(door, *[b"later"] * 3, delay_ms=3_600_000)
    door.do({"consume": MAIL | {"consumer": "slow", "limit": 1, "lease_ms": 600_000}})
    mail = '{topic="orders",group="mail"}'
    assert until(lambda: series(daemon, "backlog_messages")) == {mail: 5}
    names = ("dead_letters", "delayed_messages", "held_messages")
    assert [series(daemon, name)[mail] for name in names] == [2, 3, 1]
    age = series(daemon, "oldest_message_seconds")[mail]
    until(lambda: age < series(daemon, "oldest_message_seconds")[mail] < 600)
    door.do({"declare": MAIL | {"removes": True}})
    until(lambda: series(daemon, "groups") == {"": 0})
    assert 'group="mail"' not in daemon.admin("/metrics")


def test_a_topic_without_a_group_shows_until_it_has_one(daemon: Daemon, door: Door) -> None:
    emit(door, b"1", b"2", topic="ordres")
    assert re.search(r"ordres +2 .* no group", queue(daemon))
    assert [(one["topic"], one["group"], one["backlog"]) for one in as_json(daemon)] == [
        ("ordres", "", 2)
    ]
    assert until(lambda: series(daemon, "ungrouped_messages")) == {'{topic="ordres"}': 2}
    door.do({"declare": {"topic": "ordres", "group": "mail"}})
    assert "no group" not in queue(daemon)
    until(lambda: not series(daemon, "ungrouped_messages"))


def test_only_the_most_urgent_groups_have_labels(daemon: Daemon, door: Door) -> None:
    for number in range(120):
        door.do({"declare": {"topic": f"topic-{number:03}", "group": "mail"}})
    emit(door, b"due", topic="topic-119")
    backlogs = until(lambda: series(daemon, "backlog_messages"), 60)
    assert (len(backlogs), backlogs['{topic="topic-119",group="mail"}']) == (100, 1)
    assert series(daemon, "groups") == {"": 120}
    assert len(as_json(daemon)) == 120


def test_names_and_payloads_stay_text(daemon: Daemon, door: Door) -> None:
    topic, group = 'a"} 1\nup 0', "\x1b[2J\\"
    door.do({"declare": {"topic": topic, "group": group}})
    emit(door, b"\x1b[2J\n\xff", topic=topic)
    labels = '{topic="a\\"} 1\\nup 0",group="\x1b[2J\\\\"}'
    assert until(lambda: series(daemon, "backlog_messages")) == {labels: 1}
    screen = run("top", "--admin", daemon.admin_address).stdout
    for shown in (screen, queue(daemon), queue(daemon, "show", topic, group)):
        assert "\\u{1b}[2J" in shown
        assert "\x1b" not in shown
        assert "\nup" not in shown
    assert as_json(daemon, "show", topic, group)[0]["value_base64"] == "G1sySgr/"


def test_top_and_scrapes_share_one_count(daemon: Daemon, door: Door) -> None:
    door.do({"declare": MAIL})
    emit(door, *[b"due"] * 137)
    began = time.monotonic()
    screen = until(
        lambda: "mail" in (text := run("top", "--admin", daemon.admin_address).stdout) and text
    )
    assert re.search(r"│137 .* orders +mail", screen)
    # The age grows until a later scrape begins the next count.
    ages = [series(daemon, "count_age_seconds")[""]]

    def counts_again() -> bool:
        ages.append(series(daemon, "count_age_seconds")[""])
        return ages[-1] < ages[-2]

    until(counts_again, 60)
    # A count asks for the groups, and for the topics without one.
    counts = (daemon.counter("aft_transact_requests_total") - 2) / 2
    assert 2 <= counts <= 1 + (time.monotonic() - began) / PAUSE_MIN_S


def test_a_sidecar_without_groups_sends_itself_no_request(daemon: Daemon, door: Door) -> None:
    door.do({"acquire": {"name": "leader", "holder": "one"}})
    until(lambda: series(daemon, "groups") == {"": 0})
    assert daemon.counter("aft_transact_requests_total") == 1


@pytest.mark.parametrize("store", ["redis", "anna"])
def test_a_node_shows_the_groups_of_another_one(
    start: Callable[..., Daemon], place: Path, request: pytest.FixtureRequest, store: str
) -> None:
    if store == "redis":
        redis = Redis(place).start()
        request.addfinalizer(redis.kill)
        options: Any = ("--storage=redis", f"--redis-url={redis.url}")
    else:
        server: Server = request.getfixturevalue("server")
        options = storage(server)
    first, second = (start(*options, "--port-offset", free_offset(), name=name) for name in "ab")
    with Door(first.ipc) as door:
        door.do({"declare": MAIL})
        emit(door, b"1", b"2")
    until(lambda: list(series(second, "backlog_messages").values()) == [2], 60)


def test_aft_queue_shows_dead_letters_and_sends_them_again(daemon: Daemon, door: Door) -> None:
    assert queue(daemon) == "no group exists\n"
    give_up(door, b"first", b"second", b"third")
    door.do({"declare": {"topic": "stock", "group": "audit"}})
    head, row = (line.split() for line in queue(daemon, "list", "orders").splitlines())
    assert (head[:3], row[:3], row[-2]) == (["TOPIC", "GROUP", "BACKLOG"], ["orders", "mail", "0"], "3")
    dead = as_json(daemon, "show", "orders", "mail", "--dead-letters")
    assert [one["value"] for one in dead] == ["first", "second", "third"]

    mistyped = run("queue", "redrive", "orders", "male", "--all", f"--ipc-dir={daemon.ipc}")
    assert 'has no group "male"' in mistyped.stderr
    queue(daemon, "redrive", "orders", "mail", status=2)
    assert as_json(daemon, "redrive", "orders", "mail", dead[1]["id"]) == [{"redriven": 1}]
    assert queue(daemon, "redrive", "orders", "mail", dead[1]["id"], status=3).endswith(": 0\n")
    assert [one["value"] for one in as_json(daemon, "show", "orders", "mail")] == ["second"]
    assert queue(daemon, "redrive", "orders", "mail", "--all").endswith(": 2\n")
    assert len(as_json(daemon, "show", "orders", "mail", "--limit=2")) == 2
    counts = [(one["group"], one["backlog"], one["dead_letters"]) for one in as_json(daemon)]
    assert counts == [("mail", 3, 0), ("audit", 0, 0)]


def test_aft_queue_says_why_a_message_has_failed(daemon: Daemon, door: Door) -> None:
    error = "no \x1b[2Jstock\nfor lamps"
    give_up(door, b"lamp", error=error)
    emit(door, b"chair")
    (dead,) = as_json(daemon, "show", "orders", "mail", "--dead-letters")
    (waiting,) = as_json(daemon, "show", "orders", "mail")
    (past,) = dead["history"]
    assert (past["host"], past["error"], waiting["history"]) == ("web-1:77", error, [])
    assert 0 < past["began_ms"] <= past["ended_ms"]
    assert as_json(daemon, "explain", "orders", "mail", dead["id"]) == [dead]
    explained = queue(daemon, "explain", "orders", "mail", dead["id"])
    assert re.search("state +dead letter", explained)
    for shown in (explained, queue(daemon, "show", "orders", "mail", "--dead-letters")):
        assert re.search(r"web-1:77 .*Z  no \\u\{1b\}\[2Jstock\\nfor lamps\n", shown)
    assert re.search("state +waiting", queue(daemon, "explain", "orders", "mail", waiting["id"]))
    assert as_json(daemon, "purge", "orders", "mail", "--dead-letters") == [{"dropped": 1}]
    assert queue(daemon, "explain", "orders", "mail", dead["id"], status=3) == ""
    assert as_json(daemon, "show", "orders", "mail") == [waiting]


def test_aft_queue_pauses_a_group_and_drops_messages(daemon: Daemon, door: Door) -> None:
    door.do({"declare": MAIL | {"shared": True, "limit": 3}})
    door.do({"declare": MAIL | {"group": "audit"}})
    emit(door, b"1", b"2", b"3")
    queue(daemon, "pause", "orders", "male", status=1)
    queue(daemon, "pause", "orders", "mail")
    assert queue(daemon).endswith("shared, limit 3, paused\n")
    take = {"consume": MAIL | {"consumer": "one", "limit": 1}}
    assert not door.do(take).results[0].messages
    first = as_json(daemon, "show", "orders", "mail")[0]["id"]
    assert as_json(daemon, "drop", "orders", "mail", first, first) == [{"dropped": 1}]
    assert queue(daemon, "drop", "orders", "mail", first, status=3) == "messages dropped: 0\n"
    queue(daemon, "resume", "orders", "mail")
    assert [one.payload for one in door.do(take).results[0].messages] == [b"2"]

    # An empty variable of a script must not purge all groups.
    queue(daemon, "purge", "orders", "", status=2)
    assert as_json(daemon, "purge", "orders", "mail") == [{"dropped": 2}]
    states = [(one["group"], one["backlog"], one["limit"], one["is_paused"]) for one in as_json(daemon)]
    assert states == [("audit", 3, 0, False), ("mail", 0, 3, False)]
    emit(door, b"lost", topic="ordres")
    assert as_json(daemon, "purge", "ordres") == [{"dropped": 1}]
    queue(daemon, "purge", "orders")
    assert [one["backlog"] for one in as_json(daemon)] == [0, 0]


def fetch(url: str, body: object = None, **headers: str) -> Any:
    """The JSON of a response, or the status of a refusal."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json", **headers})
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
            return json.load(response)
    except urllib.error.HTTPError as refusal:
        with refusal:
            return refusal.code


def tokens_in(place: Path, **rights: str) -> dict[str, str]:
    """Write the file `tokens`, and return the header of each token."""
    entry = '[[token]]\nname = "{0}"\ntoken = "{0}-0123456789abcdef"\n{1}\n'
    (place / "tokens").write_text("".join(entry.format(*one) for one in rights.items()))
    return {name: f"Bearer {name}-0123456789abcdef" for name in rights}


def test_http_has_the_steps_of_operators_within_the_rights_of_a_token(
    start: Callable[..., Daemon], place: Path
) -> None:
    tokens = tokens_in(place, all="", reader="read-only = true", other='prefixes = ["stock/"]')
    url = start("--storage=memory", "--http=127.0.0.1:0", f"--tokens={place / 'tokens'}").url("http")

    def take(step: str, token: str = "all", **fields: object) -> Any:
        return fetch(f"{url}/v1/queue/{step}", fields, Authorization=tokens[token])

    take("declare", **MAIL, shared=True, limit=2)
    sent = take("emit", topic="orders", text="lamp")["message_id"]
    (held,) = take("consume", **MAIL, consumer="one", limit=1, host="web-1")["messages"]
    take("consume", **MAIL, failed=[held["receipt"]], error="no stock")
    (shown,) = take("peek", "reader", **MAIL, message_id=sent)["messages"]
    assert [(one["host"], one["error"]) for one in shown["history"]] == [("web-1", "no stock")]
    for action in ("pause", "resume", "purge"):
        assert [take("manage", token, **MAIL, action=action) for token in ("reader", "other")] == [
            403
        ] * 2
    assert take("manage", "reader", topic="orders", action="purge") == 403
    assert take("manage", **MAIL, action="delete") == 400
    steps = [{"manage": MAIL | {"action": "pause"}}]
    assert fetch(f"{url}/v1/transact", {"steps": steps}, Authorization=tokens["all"])["results"] == [{}]
    assert [(one["limit"], one["is_paused"]) for one in take("groups")["groups"]] == [(2, True)]
    assert take("manage", **MAIL, action="drop", message_ids=[sent]) == {"dropped": 1}


@pytest.mark.own_network
def test_the_admin_endpoint_keeps_payloads_and_error_texts_from_strangers(
    start: Callable[..., Daemon], place: Path
) -> None:
    tokens = tokens_in(place, all="admin = true", narrow="admin = true\nprefixes = []", user="")
    remote = {"Forwarded": "for=10.0.0.7"}

    def viewer_of(name: str, option: str) -> Callable[..., Any]:
        daemon = start("--storage=memory", "--admin", "0.0.0.0:0", option, name=name)
        with Door(daemon.ipc) as door:
            give_up(door, b"hush", error="no stock")
        query = urllib.parse.urlencode(MAIL | {"dead_letters": "true"})
        url = f"http://{daemon.admin_address.replace('0.0.0.0', '127.0.0.1')}/messages?{query}"

        def view(**headers: str) -> Any:
            found = fetch(url, **headers)
            if isinstance(found, int):
                return found
            (message,) = found["messages"]
            return message["payload"], message["history"][0]["error"]

        return view

    guarded = viewer_of("guarded", f"--tokens={place / 'tokens'}")
    assert guarded() == (None, "no stock")
    assert guarded(**remote) == 401
    seen = {name: guarded(**remote, Authorization=token) for name, token in tokens.items()}
    assert seen == {"all": ("hush", "no stock"), "narrow": 403, "user": 403}
    assert viewer_of("open", "--insecure-listen")(**remote) == (None, None)

"""What operators see of the queue: the metrics, `aft top` and `aft queue`."""

from __future__ import annotations

import json
import re
import time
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


def give_up(door: Door, *payloads: bytes) -> None:
    """Make dead letters of the group MAIL."""
    door.do({"declare": MAIL | {"deliveries_max": 1, "dead_letter_topic": "failed"}})
    emit(door, *payloads)
    consumer = MAIL | {"consumer": "failing"}
    messages = door.do({"consume": consumer | {"limit": len(payloads)}}).results[0].messages
    assert len(messages) == len(payloads)
    door.do({"consume": consumer | {"failed": [one.receipt for one in messages], "closes": True}})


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

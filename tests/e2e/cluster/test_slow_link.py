"""A large value crosses a slow network once, and its node does not count as dead meanwhile."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Callable
from pathlib import Path

import aft
import pytest

from daemon import Daemon, run, until
from redis_server import Redis

NODES = ("127.0.9.1", "127.0.9.2")
#: At 8 Mbit/s, the value needs longer than a node waits for a silent one.
VALUE_BYTES = 2_500_000


def tc(line: str) -> str:
    """Run a command of traffic control in the test's own network. An ordinary user needs sudo."""
    sudo = ["sudo", "-n"] if os.geteuid() != 0 else []
    variables = {**os.environ, "PATH": os.environ["PATH"] + ":/usr/sbin:/sbin"}
    done = subprocess.run(
        [*sudo, "tc", *line.split()], capture_output=True, text=True, env=variables, check=False
    )
    if done.returncode != 0:
        pytest.skip(f"no traffic control: {done.stderr.strip()}")
    return done.stdout


@pytest.fixture
def slow_network() -> Callable[[], int]:
    """Slow down all traffic to the second node. The function gives its number of bytes."""
    tc("qdisc add dev lo root handle 1: htb")
    tc("class add dev lo parent 1: classid 1:1 htb rate 8mbit burst 128k cburst 128k quantum 60000")
    tc(f"filter add dev lo parent 1: protocol ip u32 match ip dst {NODES[1]} flowid 1:1")
    return lambda: int(re.findall(r"Sent (\d+)", tc("-s class show dev lo"))[0])


@pytest.mark.own_network(alone=True)
@pytest.mark.parametrize("channel", ["link", "plain ports"])
def test_a_large_value_is_read_and_committed_on_another_node(
    channel: str,
    place: Path,
    start: Callable[..., Daemon],
    slow_network: Callable[[], int],
    request: pytest.FixtureRequest,
) -> None:
    redis = Redis(place).start()
    request.addfinalizer(redis.kill)
    options = ["--storage=redis", f"--redis-url={redis.url}", f"--peer={','.join(NODES)}"]
    if channel == "link":
        assert run("keys", "new", str(place / "key")).returncode == 0
        options.append(f"--cluster-key={place / 'key'}")
    one, two = (start(*options, f"--ip={ip}", name=ip) for ip in NODES)
    until(lambda: one.counter("aft_members_live") and two.counter("aft_members_live"), 60)
    value, transfers = os.urandom(VALUE_BYTES), []
    with aft.Client(one.ipc, deadline=60) as here, aft.Client(two.ipc, deadline=60) as there:

        def plan(name: str) -> aft.Uncommitted[None]:
            with here.step(id=name, name="first") as first:
                first.put("model", value)
            with there.step(first.token, name="second") as second:
                transfers.extend(["read", "commit"])
                assert second.get("model") == value
            return aft.Uncommitted(None, second.token)

        there.run_dag(plan, deadline=60)
        assert there.get("model") == value
    assert slow_network() < VALUE_BYTES * (len(transfers) + 0.5)

"""`aft get --fresh` and `aft scan --fresh` see what another node has just committed."""

from __future__ import annotations

from daemon import run
from ports import free_offset
from redis_server import Redis


def test_fresh_commands_see_the_commits_of_another_node(place, start):
    redis = Redis(place, "--appendonly", "yes").start()
    try:
        store = ("--storage", "redis", "--redis-url", redis.url)
        one, other = (start(*store, "--port-offset", free_offset(), name=name).ipc for name in "ab")
        # The nodes read the log once in a second, so one round could be right by chance.
        for value in "123":
            for command, printed in (("get", "stock"), ""), (("scan", "--values"), "stock\t"):
                run("put", "stock", value + command[0], "--ipc-dir", str(one))
                found = run(*command, "--fresh", "--ipc-dir", str(other)).stdout
                assert found == f"{printed}{value}{command[0]}\n"
    finally:
        redis.kill()

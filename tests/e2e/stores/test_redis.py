"""Sidecars on Redis."""

from __future__ import annotations

import contextlib
import re
import signal
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import aft
import pytest

from daemon import BINARY, Daemon, run, until
from new_server import new_server_noticed_by
from ports import free_offset
from redis_server import Redis
from tls import certificate
from wire import ABORTED, Raw

DOCS = Path(__file__).parents[3] / "docs" / "stores" / "redis.md"
DURABLE = ("--appendonly", "yes", "--appendfsync", "always")


@pytest.fixture
def serve(place: Path) -> Iterator[Callable[..., Redis]]:
    """Create servers that end with the test."""
    made: list[Redis] = []

    def make(*options: str, sentinel: bool = False) -> Redis:
        made.append(Redis(place, *options, sentinel=sentinel))
        return made[-1]

    yield make
    for redis in made:
        redis.kill()


@pytest.fixture
def redis(serve: Callable[..., Redis]) -> Redis:
    return serve(*DURABLE).start()


def on(redis: Redis, *more: str) -> tuple[str, ...]:
    return ("--storage", "redis", "--redis-url", redis.url, *more)


def refusals(place: Path, *options: str) -> Iterator[str]:
    """What a start says, and what a check of the configuration says. Both must fail."""
    where = ["--ipc-dir", str(place / "refused"), "--admin", "127.0.0.1:0"]
    for check in ([], ["--check-config=connect"]):
        ended = run("sidecar", *check, *where, *options)
        assert ended.returncode != 0
        yield ended.stdout + ended.stderr


def test_transactions_with_the_client(redis: Redis, start: Callable[..., Daemon]) -> None:
    daemon = start(*on(redis))
    assert "redis 127.0.0.1" in daemon.ready
    with aft.Client(daemon.ipc) as client:
        with client.transaction() as txn:
            txn.put("a", b"1")
            txn.put("b/c", bytes(3 << 20))
        with client.transaction() as txn:
            assert txn.get("a") == b"1"
            assert txn.get("b/c") == bytes(3 << 20)
            assert txn.get("none") is None
    assert redis.cli("ZCARD", "aft:{0}:log") == "1"


def test_a_server_that_comes_later(serve: Callable[..., Redis], launch: Callable[..., Daemon]) -> None:
    redis = serve()
    daemon = launch(*on(redis))
    until(lambda: "waiting for Redis" in daemon.logged())
    redis.start()
    with Raw(daemon.wait_until_ready().ipc) as raw:
        raw.write({"k": b"v"})
        assert raw.get("k") == {"k": b"v"}


def test_a_server_that_keeps_nothing_needs_consent_but_can_be_backed_up(serve, start, place):
    redis = serve("--appendonly", "no").start()
    for said in refusals(place, *on(redis)):
        assert "appendonly yes" in said
        assert "--redis-accept-risk" in said
    with pytest.raises(aft.AftError, match="appendonly yes"):
        aft.start(redis.url, program=BINARY)

    accepting = start(*on(redis, "--redis-accept-risk"))
    accepting.wait_for_log("neither an append-only file nor replicas")
    with Raw(accepting.ipc) as raw:
        raw.write({"k": b"v"})
    assert run("backup", *on(redis), str(place / "copy")).returncode == 0


@pytest.mark.parametrize("is_late", [False, True], ids=["replica first", "sidecar first"])
def test_commits_wait_for_a_replica_by_default(serve, start, is_late):
    master = serve("--repl-diskless-sync-delay", "0").start()
    early = start(*on(master)) if is_late else None
    replica = serve("--replicaof", "127.0.0.1", str(master.port)).start()
    until(lambda: "state=online" in master.cli("INFO", "replication"))
    daemon = early or start(*on(master))
    with aft.Client(daemon.ipc, deadline=2, commit_deadline=2) as client:

        def is_held_up():
            with contextlib.suppress(aft.AftError):
                client.put("k", b"v")
                return False
            return True

        until(lambda: not is_held_up())
        replica.process.send_signal(signal.SIGSTOP)
        # A sidecar learns of a new replica at its next check.
        assert until(is_held_up) if is_late else is_held_up()
        replica.process.send_signal(signal.SIGCONT)
        until(lambda: not is_held_up(), 60)


def test_no_error_shows_a_password_that_the_server_repeats(serve, launch, place):
    redis = serve("--rename-command", "AUTH", "").start()
    url = redis.url.replace("//", "//:hush@")
    target = launch("--storage", "memory").wait_until_ready()
    own = ["--ipc-dir", str(place / "other"), "--admin", "127.0.0.1:0"]
    for done in (
        run("sidecar", *own, "--storage", "redis", "--redis-url", url),
        run("load", "--ipc-dir", str(target.ipc), url),
    ):
        assert "Password authentication failed" in done.stderr, done.stderr
        assert "hush" not in done.stderr


def test_options_that_make_no_sense(serve: Callable[..., Redis], place: Path) -> None:
    redis = serve("--maxmemory", "50mb", "--maxmemory-policy", "allkeys-lfu").start()
    locked = serve().start()
    locked.cli("CONFIG", "SET", "requirepass", "right")
    locked.password = "right"
    for wanted, arguments in {
        "maxmemory-policy noeviction": on(redis),
        "NOAUTH": on(locked),
        "authentication failed": (
            "--storage",
            "redis",
            "--redis-url",
            locked.url.replace("//", "//:wrong@"),
        ),
        "redis-url": ("--storage", "redis", "--redis-url", "http://user:hush@127.0.0.1"),
        "redis-timeout": on(redis, "--redis-timeout", "0"),
        "redis-wait-timeout": on(redis, "--redis-wait", "1", "--redis-wait-timeout", "7"),
        "is not a cluster": (
            "--storage",
            "redis",
            "--redis-url",
            ",".join([locked.url.replace("//", "//:right@")] * 2),
        ),
    }.items():
        given = ["--ipc-dir", str(place / "ipc"), "--admin", "127.0.0.1:0", *arguments]
        done = run("sidecar", *given)
        assert done.returncode != 0
        assert wanted in done.stderr, done.stderr
        assert "hush" not in done.stderr


def test_no_part_of_a_password_is_shown(place: Path) -> None:
    # Passwords with characters that must be escaped, and an invalid address.
    urls = [
        "redis://user:hush,hush@127.0.0.1",
        "redis://user:hush/hush@127.0.0.1:1",
        "redis://:hush#hush@127.0.0.1",
        "redis://user:hush?hush@127.0.0.1",
        "redis://user:6379,hush@127.0.0.1",
        "user:hush@127.0.0.1",
        "redis://127.0.0.1,redis://user:hush",
    ]
    given = ["--ipc-dir", str(place / "ipc"), "--admin", "127.0.0.1:0", "--storage", "redis"]
    for url in urls:
        for done in (
            run("sidecar", *given, "--redis-url", url),
            run("sidecar", *given, AFT_REDIS_URL=url),
        ):
            assert done.returncode == 64, done.stderr
            assert "redis-url: address" in done.stderr
            assert "hush" not in done.stderr + done.stdout, done.stderr
    file = place / "aft.toml"
    for line in ("redis-url = redis://user:hush@h", 'redis-url = {url = "redis://user:hush@h"}'):
        file.write_text(f"storage = 'redis'\n{line}\n")
        done = run("sidecar", *given[:4], "--config", str(file))
        assert done.returncode == 64, done.stderr
        assert "line 2" in done.stderr
        assert "hush" not in done.stderr + done.stdout, done.stderr


def readiness(daemon: Daemon) -> tuple[bool, str]:
    """Whether the sidecar is ready, and its text about the store."""
    found = daemon.readiness()
    return found["ready"], found["checks"]["store"]


def is_risky(daemon: Daemon, name: str) -> bool:
    return daemon.counter(f"aft_store_{name}") == 1


@pytest.mark.parametrize(
    ("gauge", "reason", "make", "end"),
    [
        (
            "redis_evicts",
            "maxmemory-policy is allkeys-lru",
            ("CONFIG", "SET", "maxmemory-policy", "allkeys-lru"),
            ("CONFIG", "SET", "maxmemory-policy", "noeviction"),
        ),
        (
            "redis_is_replica",
            "is a replica",
            ("REPLICAOF", "127.0.0.1", "1"),
            ("REPLICAOF", "NO", "ONE"),
        ),
    ],
)
def test_a_server_that_begins_to_lose_data(
    redis: Redis,
    start: Callable[..., Daemon],
    gauge: str,
    reason: str,
    make: tuple[str, ...],
    end: tuple[str, ...],
) -> None:
    daemon = start(*on(redis))
    accepting = start(*on(redis, "--redis-accept-risk", "--redis-prefix", "other:"), name="accepting")
    with Raw(daemon.ipc) as raw:
        raw.write({"k": b"before"})
        tid = raw.start().id
        raw.put({"k": b"during"}, tid)
        assert readiness(daemon) == (True, "ok")
        redis.cli(*make)
        until(lambda: is_risky(daemon, gauge) and is_risky(accepting, gauge))
        ready, why = readiness(daemon)
        assert not ready
        assert reason in why
        refused = raw.commit(tid)
        assert refused.status == ABORTED
        assert reason in str(refused)
        assert raw.get("k") == {"k": b"before"}
        assert readiness(accepting) == (True, "ok")
        redis.cli(*end)
        until(lambda: readiness(daemon) == (True, "ok"))
        until(lambda: raw.try_write({"k": b"after"}), 60)
        assert until(lambda: raw.try_get(["k"])) == {"k": b"after"}
    daemon.wait_for_log("commits are safe again")
    assert daemon.logged().count("commits are refused") == 1
    assert daemon.logged().count("commits are safe again") == 1
    accepting.wait_for_log("accepted by redis-accept-risk")


def test_persistence_that_ends_while_running(redis: Redis, start: Callable[..., Daemon]) -> None:
    daemon = start(*on(redis))
    redis.cli("CONFIG", "SET", "appendonly", "no")
    until(lambda: is_risky(daemon, "redis_is_volatile"))
    daemon.wait_for_log("neither an append-only file nor replicas")
    assert daemon.logged().count("neither an append-only file nor replicas") == 1
    assert readiness(daemon) == (True, "ok")
    with Raw(daemon.ipc) as raw:
        raw.write({"k": b"v"})


def test_a_server_that_evicts_is_used_by_who_accepts_it(
    serve: Callable[..., Redis], start: Callable[..., Daemon]
) -> None:
    redis = serve("--maxmemory", "50mb", "--maxmemory-policy", "allkeys-lfu").start()
    with Raw(start(*on(redis, "--redis-accept-risk")).ipc) as raw:
        raw.write({"k": b"v"})
        assert raw.get("k") == {"k": b"v"}


def test_the_rights_in_the_docs(redis: Redis, start: Callable[..., Daemon], place: Path) -> None:
    match = re.search(r"ACL SETUSER aft (.*?)```", DOCS.read_text(), re.DOTALL)
    assert match
    rights = [word.strip("'") for word in match[1].split() if word != "\\"]
    url = redis.url.replace("//", "//aft:password@")
    redis.cli("ACL", "SETUSER", "aft", *rights)
    with Raw(start("--storage", "redis", "--redis-url", url).ipc) as raw:
        raw.write({"k": b"v"})
        assert raw.get("k") == {"k": b"v"}
    redis.cli("ACL", "SETUSER", "aft", "-zadd", "-time", "-eval")
    given = ["--ipc-dir", str(place / "less"), "--admin", "127.0.0.1:0"]
    done = run("sidecar", *given, "--storage", "redis", "--redis-url", url)
    assert done.returncode != 0
    assert "TIME, EVAL, ZADD" in done.stderr, done.stderr


def test_a_master_that_sentinels_watch(
    serve: Callable[..., Redis], start: Callable[..., Daemon]
) -> None:
    master = serve().start()
    replica = serve("--replicaof", "127.0.0.1", str(master.port)).start()
    until(lambda: "master_link_status:up" in replica.cli("INFO", "replication"))
    sentinel = serve(sentinel=True).start()
    sentinel.cli("SENTINEL", "MONITOR", "mine", "127.0.0.1", str(master.port), "1")
    sentinel.cli("SENTINEL", "SET", "mine", "down-after-milliseconds", "500")
    sentinel.cli("SENTINEL", "SET", "mine", "failover-timeout", "2000")
    until(lambda: "slave0" in master.cli("INFO", "replication"))
    until(lambda: "num-slaves\n1" in sentinel.cli("SENTINEL", "MASTER", "mine"), 30)

    daemon = start(*on(sentinel, "--redis-sentinel", "mine", "--redis-wait", "1"))
    with Raw(daemon.ipc) as raw:
        raw.write({"before": b"v"})
    daemon.kill()
    # The only replica becomes the master, so no replica is left to wait for.
    daemon = start(*on(sentinel, "--redis-sentinel", "mine", "--redis-wait", "0"))
    with new_server_noticed_by(daemon):
        master.kill()
        until(lambda: "role:master" in replica.cli("INFO", "replication"), 30)
    with Raw(daemon.ipc) as raw:
        until(lambda: raw.try_write({"after": b"v"}), 60)
        assert raw.get(["before", "after"]) == {"before": b"v", "after": b"v"}
    assert replica.cli("ZCARD", "aft:{0}:log") == "2"


def test_commits_follow_a_planned_failover_while_the_former_master_takes_writes(
    serve: Callable[..., Redis], start: Callable[..., Daemon]
) -> None:
    former, present = serve().start(), serve().start()
    sentinel = serve(sentinel=True).start()
    sentinel.cli("SENTINEL", "MONITOR", "mine", "127.0.0.1", str(former.port), "1")
    daemon = start(*on(sentinel, "--redis-sentinel", "mine"))
    with aft.Client(daemon.ipc) as client:
        client.put("before", b"v")
        # The sentinel names another master, and no connection to the former one breaks.
        with new_server_noticed_by(daemon):
            sentinel.cli("SENTINEL", "REMOVE", "mine")
            sentinel.cli("SENTINEL", "MONITOR", "mine", "127.0.0.1", str(present.port), "1")
        assert client.get("before") is None
        client.put("after", b"v")
    assert [server.cli("ZCARD", "aft:{0}:log") for server in (former, present)] == ["1", "1"]


@pytest.mark.parametrize("login", [":hush", "app:hush"])
def test_sentinels_with_a_password_behind_silent_ones(
    serve: Callable[..., Redis], start: Callable[..., Daemon], login: str
) -> None:
    master, sentinel = serve().start(), serve(sentinel=True).start()
    master.cli("ACL", "SETUSER", "app", "on", ">hush", "~*", "+@all")
    sentinel.cli("SENTINEL", "MONITOR", "mine", "127.0.0.1", str(master.port), "1")
    sentinel.cli("SENTINEL", "SET", "mine", "auth-pass", "hush")
    for server in (master, sentinel):
        server.cli("ACL", "SETUSER", "default", "resetpass", ">hush")
        assert "NOAUTH" in server.cli("PING")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        ports = [silent.getsockname()[1]] * 4 + [sentinel.port]
        urls = ",".join(f"redis://{login}@127.0.0.1:{port}" for port in ports)
        with Raw(
            start("--storage", "redis", "--redis-url", urls, "--redis-sentinel", "mine").ipc
        ) as raw:
            raw.write({"k": b"v"})


def test_the_check_refuses_what_a_start_refuses(serve: Callable[..., Redis], place: Path) -> None:
    redis = serve("--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru").start()
    check = ("sidecar", "--check-config=connect", "--ipc-dir", str(place / "ipc"), *on(redis))
    refused = run(*check)
    assert refused.returncode != 0
    assert "noeviction" in refused.stdout + refused.stderr
    assert run(*check, "--redis-accept-risk").returncode == 0


def test_a_cluster_behind_silent_seeds(
    serve: Callable[..., Redis], start: Callable[..., Daemon]
) -> None:
    cluster = serve().start_cluster()
    with socket.create_server(("127.0.0.1", 0)) as silent:
        urls = f"redis://127.0.0.1:{silent.getsockname()[1]}," * 2 + cluster.url
        with Raw(start("--storage", "redis", "--redis-url", urls).ipc) as raw:
            raw.write({"k": b"v"})


def test_a_new_store_in_a_cluster_gets_the_levels_and_one_without_them_needs_a_choice(
    serve, launch, start, place
):
    cluster = serve().start_cluster()
    starting = [launch(*on(cluster, "--port-offset", free_offset()), name=name) for name in "abc"]
    for number, sidecar in enumerate(starting, 1):
        with aft.Client(sidecar.wait_until_ready().ipc, deadline=120) as client:
            assert client.increment("counter") == number

    plain = on(cluster, "--redis-prefix", "plain:")
    first = start(*plain, "--redis-isolation=false")
    with aft.Client(first.ipc, deadline=120) as client:
        client.put("k", b"v")
    assert first.terminate() == 0
    assert all("--redis-isolation=false" in said for said in refusals(place, *plain))
    assert run("backup", *plain, str(place / "copy")).returncode == 0
    assert start(*plain, "--default-isolation=read-atomic").terminate() == 0


def test_tls(serve: Callable[..., Redis], place: Path) -> None:
    trusted, key = certificate(place)
    files = ("--tls-cert-file", str(trusted), "--tls-key-file", str(key))
    redis = serve(*files, "--tls-auth-clients", "no").start(plain=False)
    url = redis.url.replace("redis://", "rediss://")
    arguments = ("--storage", "redis", "--redis-url", url)
    trusting = Daemon(place, arguments, {"SSL_CERT_FILE": str(trusted)}, name="tls")
    try:
        with Raw(trusting.wait_until_ready().ipc) as raw:
            raw.write({"k": b"v"})
            assert raw.get("k") == {"k": b"v"}
    finally:
        trusting.kill()
    doubting = Daemon(place, arguments, {}, name="doubting")
    try:
        until(lambda: "certificate" in doubting.logged())
    finally:
        doubting.kill()

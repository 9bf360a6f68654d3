"""Errors of the operating system, size limits, interruptions, and their messages."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import resource
import socket
import threading
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import aft
import aft.aio
from aft._wire import v1_pb2 as v1
from aft.testing import FakeAft, Fault
from tests.responder import LIMITS, Kind, Responder, until

MIB = 1 << 20


def ways(ipc_dir: Path, use: Callable[[Any], Any]) -> list[Callable[[], object]]:
    """Make a call with the blocking client, and one with the asyncio client."""

    def plain() -> object:
        with aft.Client(ipc_dir) as client:
            return use(client)

    def awaited() -> object:
        async def main() -> object:
            async with aft.aio.AsyncClient(ipc_dir) as client:
                answer: Awaitable[object] = use(client)
                return await answer

        return asyncio.run(main())

    return [plain, awaited]


@pytest.fixture
def no_descriptors() -> Iterator[Callable[[], None]]:
    """Use up the file descriptors of this process, except for a few."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    taken: list[int] = []

    def take() -> None:
        resource.setrlimit(resource.RLIMIT_NOFILE, (256, limits[1]))
        with pytest.raises(OSError, match=os.strerror(errno.EMFILE)):
            while True:
                taken.append(os.open("/dev/null", os.O_RDONLY))

    yield take
    for descriptor in taken:
        os.close(descriptor)
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)


def test_without_descriptors_the_sidecar_is_unavailable(
    ipc_dir: Path, responder: Responder, no_descriptors: Callable[[], None]
) -> None:
    with aft.Client(ipc_dir) as client:
        no_descriptors()
        with pytest.raises(aft.SidecarUnavailable) as caught:
            client.get("a")
        assert not caught.value.sent


def test_without_descriptors_the_sidecar_is_unavailable_to_tasks(
    ipc_dir: Path, responder: Responder, no_descriptors: Callable[[], None]
) -> None:
    async def main() -> None:
        async with aft.aio.AsyncClient(ipc_dir) as client:
            no_descriptors()
            with pytest.raises(aft.SidecarUnavailable):
                await client.get("a")

    asyncio.run(main())


def test_a_file_in_the_way_of_the_directory(ipc_dir: Path) -> None:
    (ipc_dir / "file").write_text("in the way")
    for place, why in (("file", "is no directory"), ("file/below", "does not exist")):
        for use in ways(ipc_dir / place, lambda client: client.get("a")):
            with pytest.raises(aft.SidecarUnavailable, match=why):
                use()


def test_files_in_the_way_of_the_sockets(ipc_dir: Path) -> None:
    (ipc_dir / "call").write_text("in the way")
    for use in ways(ipc_dir, lambda client: client.get("a")):
        with pytest.raises(aft.SidecarUnavailable, match="no process listens"):
            use()


def test_a_directory_that_leads_to_itself(ipc_dir: Path) -> None:
    (ipc_dir / "loop").symlink_to("loop")
    for use in ways(ipc_dir / "loop", lambda client: client.get("a")):
        with pytest.raises(aft.SidecarUnavailable):
            use()


@pytest.mark.skipif(os.getuid() == 0, reason="root may do anything")
def test_a_directory_without_permission(ipc_dir: Path) -> None:
    ipc_dir.chmod(0)
    try:
        for use in ways(ipc_dir, lambda client: client.get("a")):
            with pytest.raises(aft.SidecarUnavailable):
                use()
    finally:
        ipc_dir.chmod(0o700)


def test_what_the_system_refuses_is_told_as_unavailable(
    ipc_dir: Path, responder: Responder, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise PermissionError(errno.EACCES, "no permission")

    for use in ways(ipc_dir, lambda client: client.get("a")):
        for owner, name in ((os, "stat"), (socket.socket, "connect")):
            with monkeypatch.context() as patched:
                patched.setattr(owner, name, refuse)
                with pytest.raises(aft.SidecarUnavailable, match="no permission"):
                    use()


def test_a_path_with_a_nul_is_no_directory() -> None:
    for make in (aft.Client, aft.aio.AsyncClient):
        with pytest.raises(aft.InvalidRequest, match="no path"):
            make("/tmp/a\0b")


def test_a_relative_path_from_a_directory_that_is_gone(
    ipc_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (ipc_dir / "gone").mkdir()
    monkeypatch.chdir(ipc_dir / "gone")
    (ipc_dir / "gone").rmdir()
    for make in (aft.Client, aft.aio.AsyncClient):
        with pytest.raises(aft.InvalidRequest, match="no path"):
            make("aft")


def test_none_is_no_session(ipc_dir: Path, responder: Responder) -> None:
    fake = FakeAft()
    client = fake.client()
    with client.transaction(after=None) as txn:
        txn.put("a", b"1")
    with client.step(after=None, id=aft.new_id(), name="first") as txn:
        txn.put("a", b"1")
    assert client.run(lambda txn: txn.get("a"), after=None).value == b"1"
    for wrong in ("token", b"token", 7, [None]):
        with pytest.raises(TypeError, match=r"must be an aft\.Token"):
            client.run(lambda txn: None, after=wrong)  # type: ignore[arg-type]

    async def main() -> None:
        async with fake.async_client().transaction(after=None) as txn:
            assert await txn.get("a") == b"1"

    asyncio.run(main())


def test_errors_do_not_repeat_large_keys() -> None:
    fake = FakeAft()
    client = fake.client()
    key = "k" * 32_000
    fake.fail_next("put", Fault.STORE_DOWN)
    with pytest.raises(aft.AftError) as caught:
        client.put(key, b"1")
    assert len(str(caught.value)) < 1_000
    for use in (
        lambda: client.put(key, 1),  # type: ignore[arg-type]
        lambda: client.get(key + "\ud800"),
        lambda: client.run(lambda txn: None, id=key),
        lambda: aft.Token.parse(key),
        lambda: aft.Client("/" + key),
        lambda: aft.base_of(key + "/"),
    ):
        with pytest.raises((aft.AftError, TypeError)) as refused:
            use()
        assert len(str(refused.value)) < 1_000


def test_what_is_over_the_limits_is_not_sent(ipc_dir: Path, responder: Responder) -> None:
    uses: list[tuple[Callable[[Any], Any], str]] = [
        (lambda client: client.put("a", bytes(9 * MIB)), "value-bytes-max"),
        (lambda client: client.put("a", bytearray(9 * MIB)), "value-bytes-max"),
        (lambda client: client.put("a", memoryview(bytes(9 * MIB))), "value-bytes-max"),
        (
            lambda client: client.put_many({str(n): bytes(4 * MIB) for n in range(3)}),
            "message-bytes-max",
        ),
    ]
    responder.limits = v1.LimitsResponse(
        value_bytes_max=5 * MIB, message_bytes_max=10 * MIB, keys_max=9, features=LIMITS.features
    )
    for use, why in uses:
        for way in ways(ipc_dir, use):
            with pytest.raises(aft.InvalidRequest, match=why):
                way()
    assert responder.seen[Kind.PUT] == []


def test_the_deadline_bounds_the_tries() -> None:
    fake = FakeAft()
    # A sidecar is restarted.
    fake.fail_next("start", Fault.NO_SIDECAR, times=20)
    assert fake.client().run(lambda txn: "done", deadline=30).attempts == 21
    assert fake._now_s > 10
    fake.fail_next("start", Fault.NO_SIDECAR, times=10_000)
    before = fake._now_s
    with pytest.raises(aft.SidecarUnavailable):
        fake.client().run(lambda txn: "done", deadline=30)
    assert fake._now_s - before == pytest.approx(30), "the last pause ends at the deadline"


def test_a_commit_is_waited_for_as_long_as_the_sidecar_may_take() -> None:
    fake = FakeAft()
    fake.fail_next("commit", Fault.UNDECIDED)
    fake.fail_next("commit", Fault.LOSE_ANSWER, times=1_000)
    with pytest.raises(aft.OutcomeUnknown, match="not known yet") as caught, fake.client().transaction():
        pass
    # The error has the sidecar's own reason, and not the later missing answers.
    assert "did not answer" not in str(caught.value)
    fake = FakeAft()
    fake.fail_next("commit", Fault.LOSE_ANSWER)
    with fake.client().transaction() as txn:
        txn.put("a", b"1")
    assert fake.requests["commit"] == 2
    assert 10 < fake._now_s < 11


@pytest.mark.parametrize("times", [1, 2])
def test_a_start_that_is_cancelled_leaves_nothing(
    ipc_dir: Path, responder: Responder, times: int
) -> None:
    async def main() -> None:
        async with aft.aio.AsyncClient(ipc_dir) as client:
            responder.next(Kind.START, responder.hold)
            task = asyncio.create_task(client.transaction(id="x").__aenter__())
            while not responder.held:  # noqa: ASYNC110
                await asyncio.sleep(0)
            for _ in range(times):
                task.cancel()
                await asyncio.sleep(0)
            responder.release()
            with pytest.raises(asyncio.CancelledError):
                await task
            assert responder.node.running == {}

    asyncio.run(main())


def test_a_commit_that_is_cancelled_leaves_nothing(ipc_dir: Path, responder: Responder) -> None:
    async def main() -> None:
        async with aft.aio.AsyncClient(ipc_dir) as client:

            async def work() -> None:
                async with client.transaction() as txn:
                    await txn.put("a", b"1")

            responder.next(Kind.COMMIT, responder.hold)
            task = asyncio.create_task(work())
            while not responder.held:  # noqa: ASYNC110
                await asyncio.sleep(0)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            assert responder.seen[Kind.ABORT]
            assert responder.node.running == {}

    asyncio.run(main())


def before_next_receive(monkeypatch: pytest.MonkeyPatch, handler: Callable[[], object]) -> None:
    """Do what a signal does that arrives while a client waits for an answer."""
    pending = [handler]
    receive = socket.socket.recv_into

    def interrupted(*given: Any) -> int:
        while pending:
            pending.pop()()
        return receive(*given)

    monkeypatch.setattr(socket.socket, "recv_into", interrupted)


class Interrupted(BaseException):
    """Stands for Ctrl-C."""


@pytest.mark.parametrize("kind", [Interrupted, KeyError, TimeoutError])
def test_a_start_that_is_interrupted_leaves_nothing(
    client: aft.Client, responder: Responder, monkeypatch: pytest.MonkeyPatch, kind: type[BaseException]
) -> None:
    client.get("a")

    def interrupt() -> None:
        raise kind

    before_next_receive(monkeypatch, interrupt)
    with pytest.raises(kind):
        client.transaction("x").__enter__()
    assert responder.node.running == {}
    assert len(responder.seen[Kind.ABORT]) == 1


@pytest.mark.parametrize("kind", [TimeoutError, ConnectionAbortedError])
@pytest.mark.parametrize("names", [("send", "sendall"), ("recv_into",)])
def test_an_alarm_is_not_taken_for_an_error_of_the_socket(
    ipc_dir: Path,
    responder: Responder,
    monkeypatch: pytest.MonkeyPatch,
    names: tuple[str, ...],
    kind: type[OSError],
) -> None:
    def then_alarm(call: Callable[..., Any]) -> Callable[..., Any]:
        def done(*given: Any) -> Any:
            result = call(*given)
            # Only the main thread receives signals.
            if threading.current_thread() is threading.main_thread():
                raise kind("alarm")
            return result

        return done

    @contextlib.contextmanager
    def alarm() -> Iterator[None]:
        with monkeypatch.context() as patched:
            for name in names:
                patched.setattr(socket.socket, name, then_alarm(getattr(socket.socket, name)))
            # `SidecarUnavailable` would say that nothing was sent.
            with pytest.raises(kind, match="alarm"):
                yield

    async def awaited() -> None:
        async with aft.aio.AsyncClient(ipc_dir) as client:
            await client.get("a")
            with alarm():
                await client.put("a", b"1")

    with aft.Client(ipc_dir) as client:
        client.get("a")
        with alarm():
            client.put("a", b"1")
    asyncio.run(awaited())
    until(lambda: len(responder.seen[Kind.PUT]) == 2)


def test_a_signal_handler_may_use_the_client_that_it_interrupts(
    client: aft.Client, responder: Responder, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.put("a", b"1")
    handled: list[bytes | None] = []
    before_next_receive(monkeypatch, lambda: handled.append(client.get("a")))
    thread = threading.Thread(target=lambda: handled.append(client.get("a")), daemon=True)
    thread.start()
    thread.join(20)
    assert handled == [b"1", b"1"]

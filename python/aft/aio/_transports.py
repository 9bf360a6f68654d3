"""What carries the requests of an asyncio client, without blocking the event loop.

The loop itself speaks to a local sidecar. Threads speak to all other sidecars, with the transports of
the blocking client.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import inspect
import time
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, TypeVar, cast

from aft import _telemetry
from aft._functions.calls import call_coroutine_function
from aft._process import PerProcess
from aft._protocol.encoding import Encoded, Sendable, parsed, serialized
from aft._protocol.flow import Flow, Reply, Request, ShieldedError
from aft._protocol.replies import away, leaves_attempt, undo
from aft._protocol.sidecar import too_large
from aft._transport.background import Waits
from aft._transport.call_channel import CONNECT_RETRY_S, CallChannel, parts_of
from aft._transport.driver import HELLO, TURN_WAIT_S, UNDO_S, Driver, Transport
from aft._transport.failures import is_from_signal_handler, not_answered, not_sent
from aft._transport.frames import TRANSACT
from aft._transport.local import CHANNELS_MAX, IDLE_CHANNELS_MAX, LocalTransport, explain, is_stale
from aft._transport.multiplexed import MultiplexedTransport
from aft.errors import AftError, InvalidRequest, SidecarUnavailable

T = TypeVar("T")

IDLE_S = 1.0
"""How long the connections of a burst of requests stay open, in seconds. One connection stays longer."""

_last_in_queue: dict[object, asyncio.Lock] = {}


class AsyncDriver:
    """Performs the effects of flows, one after the other.

    ``transport`` knows the sidecar, and blocks. `transact` takes its place.
    """

    def __init__(
        self, transport: Transport, sleep: Callable[[float], Awaitable[None]] = asyncio.sleep
    ) -> None:
        # The plug-in of pytest redirects the first.
        self.transport = self._own_transport = transport
        self._sleep = sleep
        self.waits = Waits()
        self._is_closed = False
        self._threads = PerProcess(lambda: ThreadPoolExecutor(CHANNELS_MAX, "aft-network"))
        self._channels: PerProcess[list[_Channels]] = PerProcess(list, _release_after_fork)

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle without the connections: the receiver opens its own."""
        return AsyncDriver, (self.transport,)

    def __setstate__(self, state: dict[str, Any]) -> None:
        """Load a pickle of 0.1.0 or 0.2.0."""
        AsyncDriver.__init__(self, state["exchange"])

    async def drive(self, flow: Flow[T]) -> T:
        """Run a flow to its end and return its result."""
        answer: Any = None
        error: BaseException | None = None
        while True:
            try:
                effect = flow.send(answer) if error is None else flow.throw(error)
            except StopIteration as end:
                result: T = end.value
                return result
            except ShieldedError as shielded:
                raise shielded.error from None
            answer, error = None, None
            try:
                if isinstance(effect, tuple):
                    answer = await self.transact(effect[0], effect[1])
                elif callable(effect):
                    answer = await call_coroutine_function(effect)
                else:
                    await self._sleep(effect)
            except BaseException as raised:
                error = raised

    new_lock = asyncio.Lock
    has_tasks = True

    async def call_back(self, callbacks: Iterable[Callable[[], object]]) -> None:
        """Await the callbacks of a commit. Their errors are logged: the commit has succeeded."""
        for callback in callbacks:
            try:
                # A task that the callback has started runs by itself.
                if inspect.isawaitable(work := callback()) and not asyncio.isfuture(work):
                    await work
            except asyncio.CancelledError:
                # The callback may have awaited another task. Python 3.10 does not tell who is cancelled.
                if getattr(asyncio.current_task(), "cancelling", lambda: True)():
                    raise
                _telemetry.report_failed_callback(callback)
            except Exception:
                _telemetry.report_failed_callback(callback)

    def drive_now(self, flow: Flow[T]) -> T:
        """Run a flow for a property, which cannot be awaited. This blocks the loop."""
        return Driver(self.transport).drive(flow)

    async def transact(self, request: Sendable, within_s: float) -> Reply:
        """Send a request and wait for the reply, as `Transport.transact` does."""
        transport, until = self.transport, time.monotonic() + within_s
        if transport.is_in_memory:
            answer: Reply = await cast(Any, transport).transact_in_loop(request, within_s)
            return answer
        if self._is_closed:
            raise InvalidRequest("the client is closed")
        if isinstance(transport, MultiplexedTransport):
            return await _reply_within(transport.submit(request), within_s)
        channels = self._channels_of_loop()
        try:
            if not await _acquire(channels.turns, until):
                raise explain(_too_many(), request, is_sent=False)
        except asyncio.CancelledError:
            self._abort_later(parsed(request))
            raise
        try:
            reply = None
            if isinstance(transport, LocalTransport):
                try:
                    reply = await channels.transact(transport, request, until)
                except SidecarUnavailable as error:
                    if not transport.may_repeat_after(error):
                        raise
            return await self._in_thread(parsed(request), until) if reply is None else reply
        finally:
            channels.turns.release()

    def _channels_of_loop(self) -> _Channels:
        """Another event loop gets channels of its own."""
        own = self._channels.get()
        channels = own[0] if own else None
        if channels is None or channels.loop is not asyncio.get_running_loop():
            if channels is not None:
                channels.close()
            own[:] = [channels := _Channels()]
        return channels

    async def _in_thread(self, request: Request, until: float) -> Reply:
        # The thread needs the current span.
        asking = self._threads.get().submit(
            contextvars.copy_context().run, self._blocking, request, until
        )
        try:
            return await asyncio.wrap_future(asking)
        except asyncio.CancelledError:
            if asking.cancel():
                self._abort_later(request)
            elif leaves_attempt(request):
                undone: Future[None] = Future()
                asking.add_done_callback(functools.partial(self._undo, request, undone))
                await _despite_cancellation(lambda: _wait_for(undone), time.monotonic() + UNDO_S)
            raise

    def _blocking(self, request: Request, until: float) -> Reply:
        within_s = until - time.monotonic()
        if within_s <= 0:
            raise explain(_too_many(), request, is_sent=False)
        return self.transport.transact(request, within_s)

    def _undo(self, request: Request, undone: Future[None], asking: Future[Reply]) -> None:
        """Abort the attempt that a cancelled request has begun: the caller never learns its name."""
        abort = None if asking.exception() is not None else undo(request, asking.result())
        sent = None if abort is None else self._abort_later(abort)
        if sent is None:
            undone.set_result(None)
        else:
            sent.add_done_callback(lambda _: undone.set_result(None))

    def _abort_later(self, request: Request) -> Future[Reply] | None:
        """Let a thread send a request if it is an abort. anyio cancels a task at each ``await``."""
        # A closed client has no threads. The sidecar then ends the attempt after its time-out.
        with contextlib.suppress(RuntimeError):
            if request.HasField("abort"):
                return self._threads.get().submit(self.transport.transact, request, UNDO_S)
        return None

    @contextlib.contextmanager
    def apart(self, may_share: bool = False) -> Iterator[AsyncDriver]:
        """Lend a driver with connections of its own, so that long waits hold up no other call."""
        transport = self.transport.for_waiting() if may_share else self.transport.another()
        own = AsyncDriver(transport, self._sleep)
        try:
            yield own
        finally:
            own.close()

    def close(self) -> None:
        """End the waits, and close the connections when no loop needs them."""
        self.waits.close(self._close_connections)

    def _close_connections(self) -> None:
        """Accept no more requests. Requests in progress are answered, then their sockets are closed."""
        self._is_closed = True
        for channels in self._channels.existing() or ():
            channels.close()
        if (threads := self._threads.existing()) is not None:
            threads.shutdown(wait=False)
        self._own_transport.close()


class _Channels:
    """The connections of one event loop."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.turns = asyncio.Semaphore(CHANNELS_MAX)
        self.idle: list[CallChannel] = []
        self.all: weakref.WeakSet[CallChannel] = weakref.WeakSet()
        self._is_closed = False
        self._will_shrink = False

    async def transact(self, transport: LocalTransport, request: Sendable, until: float) -> Reply | None:
        """Send a request on the socket ``call``; ``None`` if there is no such socket."""
        while self.idle:
            try:
                return await self._exchange(transport, self.idle.pop(), request, until)
            except SidecarUnavailable as error:
                # The sidecar has ended since the last request on this connection.
                if not is_stale(error):
                    raise
        channel = await _connect(transport, request, until)
        return None if channel is None else await self._exchange(transport, channel, request, until)

    async def _exchange(
        self, transport: LocalTransport, channel: CallChannel, request: Sendable, until: float
    ) -> Reply:
        """Send a request and wait for the reply. Then keep the connection, or close it."""
        self.all.add(channel)
        transport.lent.add(channel)
        is_sent, message, limits = False, serialized(request), transport.limits
        try:
            if limits is not None and len(message) > limits.message_bytes_max:
                reply = too_large(len(message), limits)
            else:
                await _send(channel, message, until)
                is_sent = True
                reply = await _receive(channel, until)
        except BaseException as error:
            try:
                if is_sent and not isinstance(error, (AftError, GeneratorExit)):
                    await _undo(channel, parsed(request))
            finally:
                # A late reply must not reach another request.
                channel.close()
            explained = explain(error, request, is_sent)
            raise explained from explained.__cause__
        self._keep(channel)
        return reply

    def _keep(self, channel: CallChannel) -> None:
        if self._is_closed or len(self.idle) >= IDLE_CHANNELS_MAX:
            channel.close()
            return
        self.idle.append(channel)
        if len(self.idle) > 1 and not self._will_shrink:
            self._will_shrink = True
            self.loop.call_later(IDLE_S, self._shrink, context=contextvars.Context())

    def _shrink(self, kept: int = 1) -> None:
        self._will_shrink = False
        while len(self.idle) > kept:
            self.idle.pop(0).close()

    def close(self) -> None:
        """Close idle connections now, and the others at the end of their requests."""
        self._is_closed = True
        self._shrink(0)


def _release_after_fork(inherited: list[_Channels]) -> None:
    for channel in (channel for channels in inherited for channel in list(channels.all)):
        channel.release_after_fork()


def _too_many() -> SidecarUnavailable:
    return not_sent(f"{CHANNELS_MAX} other requests were under way all the time", None)


async def _reply_within(submitted: Future[Reply], within_s: float) -> Reply:
    reply = asyncio.wrap_future(submitted)
    try:
        await asyncio.wait({reply}, timeout=within_s)
        if not reply.done():
            raise away(not_answered(within_s, None))
        return reply.result()
    finally:
        reply.cancel()


async def _connect(transport: LocalTransport, request: Sendable, until: float) -> CallChannel | None:
    """Give a channel. Without a socket, a thread starts the sidecar or says what is wrong."""
    channel = None
    try:
        if (endpoint := transport.endpoint()) is not None:
            channel = CallChannel(transport.directory, endpoint)
            if transport.limits is None:
                transport.learn(endpoint, await _greet(channel, until))
    except BaseException as error:
        if channel is not None:
            channel.close()
        explained = explain(error, request, is_sent=False)
        raise explained from explained.__cause__
    return channel


async def _greet(channel: CallChannel, until: float) -> Reply | SidecarUnavailable:
    try:
        await _send(channel, HELLO.SerializeToString(), until)
        return await _receive(channel, until)
    except SidecarUnavailable as error:
        return error


async def _send(channel: CallChannel, message: Encoded, until: float) -> None:
    """Send a request. ``SidecarUnavailable`` means that the sidecar has not received the request."""
    head, connection = channel.frames.head(TRANSACT, len(message)), channel.connection
    try:
        while not (channel.is_connected or channel.try_to_connect(until)):  # noqa: ASYNC110
            await asyncio.sleep(CONNECT_RETRY_S)
        for part in parts_of(head, message):
            rest = memoryview(part)
            while rest:
                try:
                    rest = rest[connection.send(rest) :]
                except BlockingIOError:
                    if not await _changed(connection.fileno(), until, is_written=True):
                        raise TimeoutError from None
    except OSError as error:
        if is_from_signal_handler(error, until):
            raise
        raise channel.directory.send_error(error, None) from error


async def _receive(channel: CallChannel, until: float) -> Reply:
    frames, within_s, message = channel.frames, until - time.monotonic(), None
    while message is None:
        try:
            received = channel.connection.recv_into(frames.room)
        except BlockingIOError:
            if not await _changed(channel.connection.fileno(), until):
                raise not_answered(within_s, None) from None
            continue
        except ConnectionError as error:
            raise channel.ended(error) from None
        if not received:
            raise channel.ended(None)
        message = frames.take(received)
    return frames.reply_in(message)


async def _undo(channel: CallChannel, request: Request) -> None:
    """Abort the attempt that a cancelled request has begun: the caller never learns its name."""
    if leaves_attempt(request):
        until = time.monotonic() + UNDO_S
        with contextlib.suppress(AftError, OSError):
            reply = await _despite_cancellation(lambda: _receive(channel, until), until)
            if reply is not None and (abort := undo(request, reply)) is not None:
                await _send(channel, abort.SerializeToString(), until)
                await _despite_cancellation(lambda: _receive(channel, until), until)


async def _despite_cancellation(wait: Callable[[], Awaitable[T]], until: float) -> T | None:
    while time.monotonic() < until:
        with contextlib.suppress(asyncio.CancelledError):
            return await wait()
    return None


async def _wait_for(future: Future[None]) -> None:
    """Wait a short time for a future of a thread. A cancellation does not reach the future."""
    await asyncio.wait({asyncio.wrap_future(future)}, timeout=UNDO_S)


@contextlib.asynccontextmanager
async def turn(address: str, key: str, deadline_s: float) -> AsyncIterator[float]:
    """Wait for this loop's earlier updates of a key, as `aft._transports.turn` does for threads."""
    queue, began, own = (asyncio.get_running_loop(), address, key), time.monotonic(), asyncio.Lock()
    async with own:
        try:
            previous = _last_in_queue.get(queue)
            _last_in_queue[queue] = own
            if previous is not None:
                await _acquire(previous, began + min(TURN_WAIT_S, deadline_s))
            yield deadline_s - (time.monotonic() - began)
        finally:
            if _last_in_queue.get(queue) is own:
                _last_in_queue.pop(queue, None)


async def _acquire(lock: asyncio.Lock | asyncio.Semaphore, until: float) -> bool:
    """Acquire a lock; ``False`` if that takes too long.

    Before Python 3.12 ``asyncio.wait_for`` can swallow a cancellation, and the lock would never be
    released.
    """
    if not lock.locked():
        return await lock.acquire()
    acquired = asyncio.ensure_future(lock.acquire())
    try:
        await asyncio.wait({acquired}, timeout=until - time.monotonic())
        if acquired.done() and time.monotonic() < until:
            return True
    except asyncio.CancelledError:
        _give_up(acquired, lock)
        raise
    _give_up(acquired, lock)
    return False


def _give_up(acquired: asyncio.Task[Any], lock: asyncio.Lock | asyncio.Semaphore) -> None:
    """Stop waiting for a lock, and release the lock if it was acquired meanwhile."""
    if not acquired.cancel():
        lock.release()


async def _changed(descriptor: int, until: float, is_written: bool = False) -> bool:
    """Wait until a retry may succeed; ``False`` if the time is over.

    Only one task at a time may wait for a descriptor.
    """
    wait_s = until - time.monotonic()
    if wait_s <= 0:
        return False
    loop = asyncio.get_running_loop()
    change: asyncio.Future[bool] = loop.create_future()
    add, remove = (
        (loop.add_writer, loop.remove_writer) if is_written else (loop.add_reader, loop.remove_reader)
    )
    add(descriptor, _settle, change, True)
    timer = loop.call_later(wait_s, _settle, change, False)
    try:
        return await change
    finally:
        timer.cancel()
        remove(descriptor)


def _settle(change: asyncio.Future[bool], result: bool) -> None:
    if not change.done():
        change.set_result(result)

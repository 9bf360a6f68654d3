"""A ZeroMQ socket that gives a client the replies which a test has listed."""

import asyncio
import inspect
import itertools
import threading

import zmq

from aft_cloudburst._client.messages import (
    DONE,
    FAILED,
    UNAVAILABLE,
    Command,
    CommandReply,
    Registration,
)

#: In place of a reply: none at all, a closed connection, and a closed port.
SILENCE, RESET, DEATH = "silence", "reset", "death"
STOPPING = {"state": FAILED, "fault": {"kind": UNAVAILABLE}, "text": "the scheduler is stopping"}


def kind_of(command):
    return next(field.name for field, _ in command.ListFields() if field.name != "ticket")


class ScriptedScheduler:
    """A reply is a state, the fields of a `CommandReply`, or a function of the command that gives one.

    The last reply is repeated. `ping` and `new_id` are not part of the script.
    """

    def __init__(self, *replies, ping=None):
        self.received = []
        self.ping = {"state": DONE, "deduplicates": True} if ping is None else ping
        self._replies = itertools.chain(replies, itertools.repeat(replies[-1] if replies else SILENCE))
        self._ids = itertools.count()
        self._context = zmq.Context()
        self._socket = self._context.socket(zmq.ROUTER)
        self.port = self._socket.bind_to_random_port("tcp://127.0.0.1")
        self.address = f"127.0.0.1:{self.port}"
        self._is_running = True
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def kinds(self):
        return [kind_of(command) for command in self.received]

    def stop(self):
        self._is_running = False
        self._thread.join()

    def _serve(self):
        while self._is_running:
            if self._socket.poll(10):
                *envelope, request = self._socket.recv_multipart()
                registration = Registration.FromString(request)
                is_wrapped = registration.HasField("command")
                self._answer(
                    envelope, registration.command if is_wrapped else Command.FromString(request)
                )
        self._context.destroy(linger=0)

    def _answer(self, envelope, command):
        reply = self._reply_to(command)
        if reply == DEATH:
            self._is_running = False
        elif reply == RESET:
            self._context.destroy(linger=0)
            self._context = zmq.Context()
            self._socket = self._context.socket(zmq.ROUTER)
            self._socket.bind(f"tcp://{self.address}")
        elif reply != SILENCE:
            fields = reply if isinstance(reply, dict) else {"state": reply}
            self._socket.send_multipart([*envelope, CommandReply(**fields).SerializeToString()])

    def _reply_to(self, command):
        if command.HasField("ping"):
            return self.ping
        if command.HasField("new_id"):
            return {"state": DONE, "next_id": f"id {next(self._ids)} of {self.port}"}
        self.received.append(command)
        reply = next(self._replies)
        return reply(command) if callable(reply) else reply


class Awaiting:
    """Lets a test use an `AsyncClient`, or one of its futures or functions, like the blocking one."""

    def __init__(self, target, loop=None):
        self._target = target
        self._loop = loop or asyncio.new_event_loop()

    def __getattr__(self, name):
        member = getattr(self._target, name)
        return Awaiting(member, self._loop) if callable(member) else member

    def __call__(self, *arguments, **named):
        result = self._target(*arguments, **named)
        if inspect.isawaitable(result):
            result = self._loop.run_until_complete(result)
        is_handle = type(result).__name__ in ("AsyncFuture", "AsyncFunction")
        return Awaiting(result, self._loop) if is_handle else result

    def close(self):
        self._loop.run_until_complete(self._target.close())
        self._loop.close()

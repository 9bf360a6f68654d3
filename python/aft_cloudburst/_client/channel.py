"""Runs one command of an operator at one scheduler."""

from typing import Any

from . import errors
from .blocking import BlockingTransport
from .messages import COMMANDS_PORT, FAILED
from .operations import Operations
from .steps import Address


class CommandFailed(errors.Refused):
    """Has the scheduler's ``CommandReply``, whose JSON may say more."""

    def __init__(self, text: str, reply: Any) -> None:
        super().__init__(text)
        self.reply = reply


def run_at(scheduler: str, command: Any, timeout_s: float) -> Any:
    """Give the ``CommandReply`` of a command that succeeds, or raise an ``errors.Error``."""
    addresses = [Address(scheduler, COMMANDS_PORT)]
    is_rollback = command.HasField("rollback")
    subject = f"cannot roll back {command.rollback.application!r}: " if is_rollback else ""
    transport = BlockingTransport(addresses)
    try:
        reply = transport.run(Operations(addresses, timeout_s).send(command, subject))
    finally:
        transport.close()
    if reply.state == FAILED:
        raise CommandFailed(subject + reply.text, reply)
    return reply

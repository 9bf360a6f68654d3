"""What each method of the client does, as a generator without I/O that either transport can drive."""

import itertools
import json
import math
from typing import Any, Dict, Iterable, List, Mapping, Optional, Sequence, Tuple, Union

from .._code import client, values
from .._protocol.stored import Stored
from . import errors, messages, requests
from .dags import Dag, check_name
from .delivery import Schedulers
from .limits import Limit, checked_timeout
from .messages import FAILED, UNKNOWN, Command
from .requests import checked_text
from .steps import Address, Steps, parse_address

#: Twice the scheduler's default deadline, so that a call that it gives up reports its own error.
DEFAULT_TIMEOUT_S = 120.0
#: Leaves room for the ticket and for the id of a write.
_COMMAND_BYTES_MAX = messages.MESSAGE_BYTES_MAX - 1024
#: Stands for a ``default`` that the caller has not passed.
NO_DEFAULT: Any = object()
Timeout = Optional[float]


def addresses_of(schedulers: Union[str, Iterable[str]]) -> List[Address]:
    """Read a list of addresses, or a text in which commas separate them."""
    texts = (
        [text.strip() for text in schedulers.split(",")] if isinstance(schedulers, str) else schedulers
    )
    addresses = list(dict.fromkeys(map(parse_address, texts)))
    if not addresses:
        raise ValueError("a client needs the address of at least one scheduler")
    return addresses


class Operations:
    """The operations of one client. ``stall_s`` limits the changes of DAGs as in ``Limit``."""

    def __init__(self, addresses: Sequence[Address], timeout: float, stall_s: float = math.inf) -> None:
        self._schedulers = Schedulers(addresses)
        self._timeout_s = checked_timeout(timeout)
        self._stall_s = stall_s

    def send(self, command: Any, subject: str, timeout: Timeout = None) -> Steps[Any]:
        """Give the last reply to a command, even if that has failed."""
        return self._deliver(command, subject, self._limit(timeout))

    def invoke(self, command: Any, timeout: Timeout) -> Steps[Any]:
        subject = f"cannot call {command.invoke.name!r:.200}: "
        reply = yield from self._deliver(command, subject, self._limit(timeout))
        return _value_of(_unless_refused(reply, subject).result, reply.call_id)

    def submit(self, command: Any, timeout: Timeout) -> Steps[str]:
        """Give the id of a call with a future."""
        name = command.call_dag.name or command.call_function.name
        reply = yield from self._run(command, f"cannot call {name!r:.200}: ", timeout)
        return str(reply.call_id)

    def wait(self, call_id: str, timeout: Timeout) -> Steps[Any]:
        """Give the ``CallResult`` of a future."""
        subject = f"the future {call_id!r:.200} has no value: "
        try:
            reply = yield from self._run(Command(future=call_id), subject, timeout)
            if reply.state == UNKNOWN:
                raise errors.UnknownFuture(subject + "it has expired, or has never existed")
        except errors.Error as error:
            error.call_id = call_id
            raise
        return reply.result

    def result(self, call_id: str, timeout: Timeout) -> Steps[Any]:
        return _value_of((yield from self.wait(call_id, timeout)), call_id)

    def get_object(self, key: str, default: Any, timeout: Timeout) -> Steps[Any]:
        value = (yield from self.get_objects([key], timeout)).get(key, default)
        if value is NO_DEFAULT:
            raise errors.MissingKey(key)
        return value

    def get_objects(self, keys: Iterable[str], timeout: Timeout) -> Steps[Dict[str, Any]]:
        found = yield from self._read(requests.distinct_keys(keys), timeout)
        return {key: values.value_of(key, stored, True, client.CLASSES) for key, stored in found}

    def _read(self, keys: List[str], timeout: Timeout) -> Steps[List[Tuple[str, Stored]]]:
        if not keys:
            return []
        command = Command(read=messages.Names(names=keys))
        reply = yield from self._run(command, f"cannot read {_described(keys)}: ", timeout)
        entries = zip(keys, reply.entries)
        return [(key, (entry.lattice, entry.value)) for key, entry in entries if entry.HasField("value")]

    def write(self, command: Any, timeout: Timeout) -> Steps[None]:
        keys = [part.key for part in (*command.write.changes, *command.write.merges)]
        if keys:
            yield from self._run(command, f"cannot write {_described(keys)}: ", timeout)

    def register(self, command: Any, timeout: Timeout) -> Steps[None]:
        name = command.register.name or command.register_dag.name
        yield from self._run(command, f"cannot register {name!r}: ", timeout)

    def delete_dag(self, name: str, timeout: Timeout) -> Steps[None]:
        command = Command(delete_dag=checked_text("the name of a DAG", name))
        yield from self._run(command, f"cannot delete {name!r:.200}: ", timeout)

    def list_functions(self, prefix: str, timeout: Timeout) -> Steps[List[str]]:
        reply = yield from self._run(Command(list=prefix or ""), "cannot list the functions: ", timeout)
        return sorted(reply.names)

    def find_function(self, name: str, timeout: Timeout) -> Steps[None]:
        if name not in (
            yield from self.list_functions(checked_text("a function's name", name), timeout)
        ):
            raise errors.NotFound(f"no function is registered under the name {name!r:.200}")

    def deploy(
        self, name: str, dags: Mapping[str, Dag], include: Iterable[Any], timeout: Timeout
    ) -> Steps[int]:
        command = requests.deploy(name, dags, include)
        reply = yield from self._run(command, f"cannot deploy {name!r}: ", timeout, self._stall_s)
        return int(reply.version)

    def versions(self, name: str, timeout: Timeout) -> Steps[List[Dict[str, Any]]]:
        check_name(name)
        reply = yield from self._run(Command(versions=name), "", timeout, self._stall_s)
        return list(json.loads(reply.json)["versions"])

    def rollback(self, name: str, version: Optional[int], timeout: Timeout) -> Steps[int]:
        command = requests.rollback(name, version)
        reply = yield from self._run(command, f"cannot roll back {name!r}: ", timeout, self._stall_s)
        return int(reply.version)

    def calls(self, name: Optional[str], timeout: Timeout) -> Steps[Dict[str, Any]]:
        if name is None:
            reply = yield from self._run(Command(calls=""), "cannot list the calls: ", timeout)
            return dict(json.loads(reply.json))
        found = yield from self._search(name, "cannot show the call: ", self._limit(timeout))
        calls = [call for report in found.values() for call in report["calls"]]
        if not calls:
            raise errors.NotFound(f"no scheduler that responds knows the call {name!r:.200}")
        return {"matches": sum(report["matches"] for report in found.values()), "calls": calls}

    def cancel(self, name: str, timeout: Timeout) -> Steps[bool]:
        subject = f"cannot cancel {name!r:.200}: "
        limit = self._limit(timeout)
        found = yield from self._search(name, subject, limit)
        # Another scheduler's history may have an earlier call with the same name.
        owner = max(found, key=lambda address: (_has_open(found[address]), found[address]["matches"]))
        reply = yield from Schedulers([owner]).deliver(Command(cancel=name), limit, subject)
        if reply.state != FAILED:
            return True
        if not reply.json:
            raise (errors.Refused if found[owner]["matches"] else errors.NotFound)(subject + reply.text)
        if _has_open(json.loads(reply.json)):
            raise errors.OutcomeUnknown(subject + reply.text)
        return False

    def cancel_future(self, call_id: str, timeout: Timeout) -> Steps[bool]:
        try:
            return (yield from self.cancel(call_id, timeout))
        except errors.NotFound:
            # A scheduler forgets the calls that have ended, but the store has their futures.
            result = yield from self.wait(call_id, timeout)
        return bool(result.fault.kind == messages.CANCELLED)

    def _search(self, name: str, subject: str, limit: Limit) -> Steps[Dict[Address, Any]]:
        """Ask each scheduler that responds for the calls with a name. Each knows only its own."""
        command = Command(calls=checked_text("the name of a call", name))
        addresses = self._schedulers.addresses
        found: Dict[Address, Any] = {}
        failed: List[Address] = []
        while len({*found, *failed}) < len(addresses):
            order = [address for address in addresses if address not in found and address not in failed]
            # If the others are down, one that has answered ends the search.
            schedulers = Schedulers([*order, *found])
            reply = yield from schedulers.deliver(command, limit, subject)
            if not reply.json:
                raise errors.of_refusal(reply, subject)
            found[schedulers.current] = json.loads(reply.json)
            failed += itertools.takewhile(schedulers.current.__ne__, order)
        return found

    def _run(
        self, command: Any, subject: str, timeout: Timeout, stall_s: float = math.inf
    ) -> Steps[Any]:
        reply = yield from self._deliver(command, subject, self._limit(timeout, stall_s))
        return _unless_refused(reply, subject)

    def _deliver(self, command: Any, subject: str, limit: Limit) -> Steps[Any]:
        size = command.ByteSize()
        if size > _COMMAND_BYTES_MAX:
            most = f"{messages.MESSAGE_BYTES_MAX >> 20} MiB"
            raise errors.Refused(f"{subject}the request has {size:,} bytes, and the limit is {most}")
        return self._schedulers.deliver(command, limit, subject)

    def _limit(self, timeout: Timeout, stall_s: float = math.inf) -> Limit:
        return Limit(self._timeout_s if timeout is None else checked_timeout(timeout), stall_s)


def _unless_refused(reply: Any, subject: str) -> Any:
    if reply.state == FAILED:
        raise errors.of_refusal(reply, subject)
    return reply


def _value_of(result: Any, call_id: str) -> Any:
    if result.HasField("fault"):
        raise errors.of_call(result.fault, call_id)
    return values.decode(result.body, result.encoding, client.CLASSES, "the result of the call")


def _has_open(report: Any) -> bool:
    """Whether a scheduler lists a call that has not ended, or whose outcome it does not know."""
    return any(call["state"] in ("waiting", "running", "unknown") for call in report["calls"])


def _described(keys: List[str]) -> str:
    return f"{keys[0]!r:.200}" + (f" and {len(keys) - 1:,} more" if len(keys) > 1 else "")

"""Carries out the deployments and removals that clients ask this scheduler for."""

import collections
import logging
import threading
import time
import types
from typing import Any, Callable, Deque, Dict, Iterator

from google.protobuf.message import DecodeError

from ..._protocol import control, versions
from ..._protocol.errors import Refused
from ..._protocol.versions import Manifest, Progress
from ..._upstream.anna_failover import Unanswered
from ..calls import PlacementContext
from ..main_loop import DeferredJobs
from ..pins.peers import Peers
from . import staging
from .catalog import Entry
from .deployed_dags import DeployedDags
from .needed import Version

#: Begins a request on the port for deletions that comes from a scheduler, and has an entry.
_NEW_ENTRY = "_aft.deployed:"
_STEP_S = 0.02
#: How many deployments may wait, and how many results are kept for their clients.
_WAITING_MAX, _RESULTS_MAX = 100, 1000
#: In cluster mode, a scheduler without any executor waits this long for the first one.
_NO_EXECUTOR_S = 3.0
_IS_DEPLOYED = "the DAG {!r} is deployed, so register_dag is refused; use deploy, or first delete_dag"
_IS_REGISTERED = "a DAG of this name was made with register_dag; first call delete_dag for it"
_log = logging.getLogger("aft_cloudburst")

#: The work of a deployment, which yields whenever it waits.
_Steps = Iterator[None]


class Deployer:
    """Only Cloudburst's main loop uses this object. No step waits for an executor."""

    def __init__(
        self,
        shared: PlacementContext,
        deployed: DeployedDags,
        jobs: DeferredJobs,
        peers: Peers,
        deadline_s: float,
    ) -> None:
        self._shared = shared
        self._messages = shared.cloudburst.messages
        self._deployed = deployed
        self._needed = deployed.needed
        self._jobs = jobs
        self._peers = peers
        self._deadline_s = deadline_s
        #: By the clients' tickets.
        self._progress: Dict[bytes, Progress] = collections.OrderedDict()
        #: The first deployment is in progress. One at a time, they cannot take each other's executors.
        self._waiting: Deque[_Steps] = collections.deque()

    def register_function(self, create: Callable[..., None], socket: Any, *more: Any) -> None:
        """Take a deployment, or leave the request to Cloudburst's ``create_function``."""
        request = socket.recv()
        function = self._messages.Function.FromString(request)
        if function.name != versions.DEPLOY:
            create(types.SimpleNamespace(recv=lambda: request, send=socket.send), *more)
            return
        text = versions.PROGRESS_AT + control.pack(self._follow(function.body)).decode()
        self._respond(socket, success=True, response_id=text)

    def register_dag(self, create: Callable[..., None], socket: Any, *more: Any) -> None:
        """Refuse the name of a deployed DAG, or leave the request to Cloudburst's ``create_dag``."""
        request = socket.recv()
        name = self._messages.Dag.FromString(request).name
        if not self._deployed.is_known:
            self._deployed.read()
        if name in self._needed.current:
            self._refuse(socket, self._messages.DAG_ALREADY_EXISTS, _IS_DEPLOYED.format(name))
        else:
            create(types.SimpleNamespace(recv=lambda: request, send=socket.send), *more)

    def delete_dag(self, delete: Callable[..., None], socket: Any, *more: Any) -> None:
        """Remove a deployed DAG, take another scheduler's entry, or leave the request to Cloudburst."""
        name = socket.recv_string()
        try:
            if name.startswith(_NEW_ENTRY):
                self._deployed.take([Entry.decode(name[len(_NEW_ENTRY) :])])
            elif not self._remove(name):
                delete(types.SimpleNamespace(recv_string=lambda: name, send=socket.send), *more)
                return
        except (Unanswered, Refused, ValueError, TypeError) as error:
            why = f"the DAG {name!r} may not have been deleted: {error}"
            self._refuse(socket, self._messages.NO_RESOURCES, why)
        else:
            self._respond(socket, success=True)

    def _remove(self, name: str) -> bool:
        """Return whether the DAG was deployed."""
        if name in self._needed.current or not (self._deployed.is_known or name in self._shared.dags):
            self._deployed.read()
        if name not in self._needed.current:
            return False
        self._tell_peers(self._add_entry(name, None))
        return True

    def _follow(self, body: bytes) -> Progress:
        ticket, request = body[: versions.TICKET_BYTES], body[versions.TICKET_BYTES :]
        if ticket in self._progress or not request:
            return self._progress.get(ticket, Progress(versions.UNKNOWN))
        if len(self._waiting) >= _WAITING_MAX:
            return Progress(versions.FAILED, why=f"{_WAITING_MAX} other deployments are waiting")
        self._progress[ticket] = Progress(versions.WORKING)
        if len(self._progress) > _RESULTS_MAX:
            del self._progress[next(iter(self._progress))]
        self._waiting.append(self._run(ticket, request))
        if len(self._waiting) == 1:
            self._jobs.add(self._step)
        return self._progress[ticket]

    def _step(self) -> None:
        try:
            next(self._waiting[0])
        except StopIteration:
            self._waiting.popleft()
        finally:
            if self._waiting:
                self._jobs.add(self._step, _STEP_S)

    def _run(self, ticket: bytes, request: bytes) -> _Steps:
        """Deploy, and leave the result for the client whatever happens."""
        try:
            encoded, *code = (one.body for one in self._messages.Arguments.FromString(request).values)
            manifest = Manifest.decode(encoded)
            manifest.check()
            yield from self._deploy(manifest, dict(zip(manifest.functions, code)))
        except Exception as error:
            is_foreseen = isinstance(error, (Refused, Unanswered, ValueError, DecodeError))
            _log.error("a deployment has failed: %s", error, exc_info=not is_foreseen)
            self._progress[ticket] = Progress(versions.FAILED, why=versions.for_users(str(error)))
        else:
            self._progress[ticket] = Progress(versions.DONE, self._needed.entries[manifest.dag].number)
        finally:
            self._needed.staged = None
            self._deployed.look()

    def _deploy(self, manifest: Manifest, code: Dict[str, bytes]) -> _Steps:
        self._read_catalog(manifest.dag)
        current = self._needed.current.get(manifest.dag)
        if current is not None and current.manifest == manifest:
            return
        yield from self._await_room(len(manifest.functions))
        version = Version(versions.new_id(), 0, manifest)
        self._deployed.catalog.store(version.id, manifest, code)
        self._needed.staged = version
        yield from self._await_loads(version)
        self._read_catalog(manifest.dag)
        entry = self._add_entry(manifest.dag, version)
        # Calls go on while a dead scheduler is waited for.
        telling = threading.Thread(target=self._tell_peers, args=(entry,), daemon=True)
        telling.start()
        while telling.is_alive():
            yield

    def _read_catalog(self, name: str) -> None:
        self._deployed.read()
        if name in self._shared.dags and name not in self._needed.current:
            raise Refused(_IS_REGISTERED)

    def _await_room(self, count: int) -> _Steps:
        deployed = self._deployed
        began = time.monotonic()
        while not (self._needed.mode.is_local or deployed.knows_executors):
            if not deployed.executors and time.monotonic() >= began + _NO_EXECUTOR_S:
                break
            yield
        deployed.look()
        while not staging.has_room(self._needed, deployed.executors, count):
            if time.monotonic() >= began + self._deadline_s:
                free = sum(one.is_free and one.is_ready for one in deployed.executors)
                why = staging.too_few_executors(count, free)
                if any(one.is_free and not one.is_ready for one in deployed.executors):
                    raise Refused(f"some spare executors are not ready, so {why}")
                raise Refused(f"an earlier version still has calls, so {why}")
            yield
            deployed.look()

    def _await_loads(self, version: Version) -> _Steps:
        deployed = self._deployed
        until = time.monotonic() + self._deadline_s
        replicas_of = self._shared.policy.replicas_of
        while True:
            deployed.look()
            if staging.is_loaded(
                version, deployed.executors, deployed.replies, deployed.deaths, replicas_of
            ):
                return
            if time.monotonic() >= until:
                missing = [name for name in version.functions() if not replicas_of(name)]
                if not missing:
                    return
                raise Refused(f"no executor has loaded {missing} within the scheduler's --deadline")
            yield

    def _add_entry(self, name: str, version: Any) -> Entry:
        entry = self._needed.next_entry(name, version.id if version else "")
        try:
            self._deployed.catalog.add(entry)
        except Unanswered as error:
            raise Unanswered(f"{error}; the change may have been stored, so repeat it") from None
        self._needed.staged = None if version else self._needed.staged
        self._deployed.switch(entry, version and version.manifest)
        return entry

    def _tell_peers(self, entry: Entry) -> None:
        for address in self._peers.tell(_NEW_ENTRY + entry.encode(), self._messages.GenericResponse):
            _log.warning(
                "the scheduler %s learns of the change of %r from the store", address, entry.dag
            )

    def _refuse(self, socket: Any, code: int, why: str) -> None:
        _log.error("%s", why)
        self._respond(socket, error=code, response_id=versions.DAG_REFUSAL + why)

    def _respond(self, socket: Any, **fields: Any) -> None:
        socket.send(self._messages.GenericResponse(**fields).SerializeToString())

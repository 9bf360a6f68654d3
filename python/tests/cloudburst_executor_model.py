"""A model of an executor and its committer for the simulation, around the adapter's own ledger."""

import collections

from aft_cloudburst._executor.ledger import SINK, Ledger
from aft_cloudburst._executor.recalls import Recalls
from aft_cloudburst._executor.witness import Queues, testify
from aft_cloudburst._protocol import control, roll_call
from aft_cloudburst._protocol.errors import Abandoned, Recalled, TemporaryError, Yielded
from aft_cloudburst._protocol.retry_policy import GaveUp, RetryPolicy
from aft_cloudburst._protocol.try_summary import CONFLICT, OTHER_ID, TrySummary, digest_of

DEADLINE_S = 60
#: ZeroMQ closes a connection after this time without a heartbeat.
TIME_OUT_S = 5


class Executor:
    """The place at which one process after the other runs."""

    def __init__(self, world, location):
        self.world, self.location, self.recalls = world, location, Recalls()
        self.longest_queue = 0
        self.start()

    @property
    def is_alive(self):
        return self.process.is_alive

    def start(self):
        self.process = Process(self)

    def kill(self, spares_committer=False):
        self.process.exit(spares_committer)

    def receive(self, message):
        self.process.receive(*message)


class Process(Queues):
    def __init__(self, executor):
        self.executor, self.world, self.location = executor, executor.world, executor.location
        self.ledger = Ledger(self.world.clock)
        self.is_alive = self.has_committer = True
        #: Whether a function holds the global lock, and why the sidecar makes no progress.
        self.is_silent, self.obstacle = False, ""
        self._queue, self._inputs, self._is_busy = collections.deque(), {}, False
        self._looked_at = self.world.now
        self._sockets = [f"socket {next(self.world.numbers)}" for _ in range(2)]
        self.world.witnesses.update(dict.fromkeys(self._sockets, self))
        #: When each scheduler has last heard of this process.
        self._reached_at = collections.defaultdict(self.world.clock)
        self._report()
        self._report_free()

    def exit(self, spares_committer):
        self.is_alive, self.has_committer = False, spares_committer
        self.world.at(self.world.now + 2, setattr, self, "has_committer", False)

    def __contains__(self, name):
        return any(name == (placed.name, str(function)) for placed, function, _ in self._queue)

    @property
    def looked_at(self):
        return self._looked_at if self._is_busy else self.world.now

    def is_connected(self, scheduler, socket):
        if not self.world.connects(self.location, scheduler):
            return self.world.now < self._reached_at[scheduler] + TIME_OUT_S
        return self.is_alive if socket == self._sockets[0] else self.has_committer

    def answer(self, scheduler, socket, name, orders):
        is_committer = socket == self._sockets[1]
        if self.has_committer if is_committer else self.is_alive and not self.is_silent:
            sightings = testify(self.ledger, Queues() if is_committer else self, orders, self.world.now)
            note = scheduler.rules.rescue.roll_calls.note_answer
            self._tell(scheduler, socket, note, name, sightings)

    def _report(self):
        report = control.Report(
            self.location, True, True, incarnation=self.ledger.incarnation, busy_s=self.ledger.busy_s
        )
        of_committer = report._replace(
            is_committer=True, obstacle=self.obstacle, has_exited=not self.is_alive
        )
        reports = [report] * (self.is_alive and not self.is_silent) + [of_committer] * self.has_committer
        for scheduler in self.world.schedulers:
            if self.world.connects(self.location, scheduler):
                self._reached_at[scheduler] = self.world.now
            for one in reports:
                socket = self._sockets[one.is_committer]
                self._tell(scheduler, "reports", self._deliver_report, scheduler, one, socket)
        if reports:
            self.world.at(self.world.now + 0.5, self._report)
        if self.is_alive and not self._is_busy:
            self._report_free()

    @staticmethod
    def _deliver_report(scheduler, report, socket):
        scheduler.rules.note_report(report, socket)

    def _report_free(self):
        for scheduler in self.world.schedulers:
            self._tell(scheduler, "status", scheduler.taken.discard, self.location)

    def _tell(self, scheduler, socket, *event):
        return self.world.send((self.location, socket), scheduler, scheduler.handle, *event)

    def receive(self, placed, function, state):
        """`state` has the versions that the first function has read, or an error."""
        addressee = placed.processes.get(self.location)
        if not self.is_alive or (addressee and addressee.incarnation != self.ledger.incarnation):
            return
        inputs = self._inputs.setdefault((placed.name, function), [])
        inputs.append(state)
        if len(inputs) >= len(placed.call.predecessors(function)):
            errors = [one for one in inputs if isinstance(one, Exception)]
            reads = {key: version for one in inputs if not errors for key, version in one.items()}
            self._queue.append((placed, function, errors[0] if errors else reads))
            self.executor.longest_queue = max(self.executor.longest_queue, len(self._queue))
            if not self._is_busy:
                self._next()

    def _next(self):
        self._is_busy, self._looked_at = bool(self._queue) and self.is_alive, self.world.now
        self.ledger.note_busy(False)
        if self._is_busy:
            self._go_on(self._run(*self._queue.popleft()))

    def _go_on(self, steps):
        """Run a generator that yields the times at which it goes on, while the process lives."""
        if self.is_alive:
            at = next(steps, None)
            if at is None:
                self.world.at(self.world.now, self._next)
            else:
                self.world.at(at, self._go_on, steps)

    def _run(self, placed, function, state):
        job, sink = placed.call, len(placed.call.functions) - 1
        name = SINK if function == sink else str(function)
        if not self.ledger.begin(placed.name, name):
            return
        for source in range(1, sink) if job.has_branches and function == 0 else ():
            self._trigger(placed, source, {})
        try:
            state = yield from self._work(placed, function, state)
            if function == sink:
                yield from self._commit(placed, state)
        except TemporaryError as error:
            state = error
        except Abandoned:
            pass
        if function != sink:
            self._trigger(placed, sink if job.has_branches else function + 1, state)
        elif isinstance(state, Exception):
            self._hand_back(placed, state)
        self.ledger.end(placed.name, name, True, job.sends and function != sink)
        if job.is_single:
            self._report_free()

    def _work(self, placed, function, state):
        job, world = placed.call, self.world
        if isinstance(state, Exception):
            raise state
        if function == 0:
            self.executor.recalls.check_first(placed.name)
            job.runs += 1
            # A get waits for the commits that were announced when the try began.
            while job.updates and (state.get("marked", set()) & job.scheduler.commits_of(job.updates)):
                yield world.now + 0.0005
            state = {key: world.store[key] for key in job.updates}
        else:
            self.executor.recalls.check_later(placed.name, summary_of(job))
        is_last = function == len(job.functions) - 1
        job.sent[function] += job.sends and not is_last
        yield world.now + (job.seconds if is_last else 0.002) * world.random.uniform(0.5, 1.5)
        while self.obstacle:
            yield world.now + 0.1
        return state

    def _trigger(self, placed, function, state):
        location = placed.locations[str(function)]
        receive = self.world.executors[location].receive
        self.world.send(self.location, location, receive, (placed, function, state))

    def _commit(self, placed, read):
        job, world, name = placed.call, self.world, placed.name.encode()
        context = placed.context
        if not self.ledger.pass_gate(placed.name):
            raise Abandoned
        commit_id = context.ids.transaction_id or placed.name
        takes_turns = context.needs_commit_permission
        written = sorted(summary_of(job).written)
        intent = control.Intent(placed.name, commit_id, written, context.retry.ticket, "", takes_turns)
        decisions, ended_try = [], ""

        def decide(rules):
            decisions.append(rules.decide(name, intent))

        noted_at = max(self._tell(one, "link", decide, one.rules) for one in world.schedulers)
        try:
            if takes_turns:
                yield noted_at + world.delay()
                self._check_permission(context, decisions, commit_id)
            yield world.now + world.random.uniform(0.001, 0.01)
            self._store(job, read if takes_turns else {}, commit_id)
            yield world.now + world.delay()
            while self.obstacle:
                yield world.now + 0.001
            if not self.ledger.pass_gate(placed.name, is_answering=True):
                raise Abandoned
            yield world.now + world.delay()
            world.responses += 1
            ended_try = placed.name
            self.ledger.note_outcome(placed.name, roll_call.ANSWERED)
        finally:
            # Python also comes here when it frees the generator of a dead process.
            for scheduler in world.schedulers if self.is_alive else ():
                self._tell(scheduler, "link", scheduler.rules.note_outcome, name, b"", ended_try)

    def _check_permission(self, context, decisions, commit_id):
        if control.ABANDONED in decisions:
            raise Abandoned
        if conflict := control.Conflict.among(decisions):
            raise Yielded(conflict.key)
        is_unpermitted = control.GRANTED not in decisions and not context.ids.transaction_id
        commits = self.world.commits
        if is_unpermitted and commits.setdefault(context.ids.successor_id, commit_id) != commit_id:
            raise Abandoned

    def _store(self, job, read, commit_id):
        world = self.world
        if world.commits.get(commit_id, commit_id) != commit_id:
            raise TemporaryError("another id", OTHER_ID, world.commits[commit_id])
        changed = [key for key in read if world.store[key] != read[key]]
        if changed and commit_id not in world.commits:
            raise TemporaryError("conflict", CONFLICT, changed[0])
        world.commit(commit_id, job)

    def _hand_back(self, placed, error):
        job, scheduler = placed.call, placed.call.scheduler
        outcome = roll_call.RETURNED
        try:
            if isinstance(error, Recalled):
                self._tell(scheduler, "retries", scheduler.rules.take_back, placed.name)
            else:
                summary = summary_of(job)._replace(causes=error.causes)
                context = RetryPolicy(DEADLINE_S).next_try(
                    placed.context, summary, "", "", self.world.now
                )
                self._tell(scheduler, "retries", scheduler.rules.hand_back, context)
        except GaveUp as last:
            if not self.ledger.pass_gate(placed.name):
                return
            outcome = roll_call.ANSWERED
            self.world.answer(job, str(last), last.context)
            self._tell(scheduler, "link", scheduler.rules.end_try, placed.name)
        self.ledger.note_outcome(placed.name, outcome)


def summary_of(job):
    names = {digest_of(key): key for key in (*job.updates, *job.puts)}
    return TrySummary(written=frozenset(names), read=frozenset(map(digest_of, job.updates)), names=names)

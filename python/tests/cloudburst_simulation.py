"""Schedulers with the adapter's own rules, and models of executors and the store, in simulated time.

A seed decides each delay and each fault. Messages between two parties keep their order, as on a socket.
"""

import collections
import heapq
import itertools
import random

from aft_cloudburst._executor.recalls import Recalls
from aft_cloudburst._protocol import control
from aft_cloudburst._protocol.call_context import CallContext, CallId
from aft_cloudburst._protocol.errors import Recalled, Refused, TemporaryError, Yielded
from aft_cloudburst._protocol.retry_policy import RetryPolicy
from aft_cloudburst._protocol.try_summary import CONFLICT, RECALLED, TrySummary, digest_of
from aft_cloudburst._scheduler.admission.admission import Limits
from aft_cloudburst._scheduler.admission.call import Call
from aft_cloudburst._scheduler.membership import Membership
from aft_cloudburst._scheduler.rules import Rules
from aft_cloudburst._scheduler.tries import Try

DEADLINE_S = 60


class Job(Call):
    """A call whose first function adds 1 to each of `updates` and puts `puts`. The last one commits."""

    has_future, own_future = True, ""

    def __init__(self, scheduler, functions, updates=(), puts=(), seconds=0.01, is_direct=False):
        """`functions` lists the replicas of each function."""
        name = f"call {len(scheduler.world.jobs)}"
        context = CallContext(CallId(scheduler=scheduler.name), needs_commit_permission=True)
        super().__init__(name, repr(functions), context, name, 100)
        self.scheduler, self.functions, self.seconds = scheduler, functions, seconds
        self.updates, self.puts = updates, puts
        self.response_address = name if is_direct else ""
        self.runs, self.effects, self.errors, self.answered_at = 0, 0, [], None

    def replicas(self):
        away = self.scheduler.rules.membership.away
        return [[one for one in some if one not in away] for some in self.functions]

    def label(self, context):
        return self.call_id

    def start_message(self, placed, after):
        return placed, 0, None

    def bypass(self, placed, dead):
        sink = len(self.functions) - 1
        if placed.sink_location in dead:
            return []
        return [(placed.sink_location, (placed, sink, TemporaryError("its executor has died")))]


class SingleJob(Job):
    """In cluster mode, an executor takes one single function at a time."""

    def must_wait_for_executor(self):
        [living] = self.replicas()
        return bool(living) and self.scheduler.taken.issuperset(living)


class Scheduler:
    def __init__(self, world, name):
        self.world, self.name, self.is_alive = world, name, True
        self.rules = Rules(DEADLINE_S, Limits(), world.clock, world.clock, world.random.random())
        self.taken, self._claims_version = set(), 0
        world.repeat(0.2, self._check)

    def forget_reports(self):
        """Be a scheduler that has just started."""
        self.rules.membership = Membership(self.world.clock)

    def handle(self, event, *arguments):
        """Take an event, and then do what the dispatcher and the main loop do."""
        if not self.is_alive:
            return None
        result, rules = event(*arguments), self.rules
        while rules.failures:
            call, _, why = rules.failures.popleft()
            self.world.answer(call, why)
            rules.admission.end(call)
        while call := rules.admission.take_next():
            self._place(call)
        rules.start_due()
        while rules.outbox:
            location, message = rules.outbox.pop(0)
            self.world.send(self, location, self.world.executors[location].receive, message)
        while rules.recalls:
            location, recall = rules.recalls.pop()
            self.world.send(
                self, (location, "heartbeat"), self.world.executors[location].recalls.add, recall
            )
        if rules.admission.reservations.version != self._claims_version:
            self._send_claims()
        return result

    def _check(self):
        sockets = {executor.socket for executor in self.world.executors.values() if executor.is_alive}
        self.handle(
            self.rules.check, sockets.__contains__, lambda one: self.world.executors[one].is_alive
        )
        if self.is_alive and self.rules.admission.reservations.claims():
            self._send_claims()

    def _send_claims(self):
        reservations = self.rules.admission.reservations
        self._claims_version = reservations.version
        for other in self.world.schedulers:
            if other is not self:
                note = other.rules.admission.note_claims
                self.world.send(self, other, other.handle, note, self.name, reservations.claims())

    def _place(self, call):
        locations = {}
        is_single = isinstance(call, SingleJob)
        taken = self.taken if is_single else ()
        for function, some in enumerate(call.functions):
            for avoided in (self.rules.membership.away, taken, *self.rules.admission.avoided_by(call)):
                some = [one for one in some if one not in avoided] or some
            locations[function] = self.world.random.choice(some)
        if is_single:
            self.taken.add(locations[0])
        context = call.context.with_ids(try_name=f"try {next(self.world.numbers)}")
        placed = Try(call, context, locations, len(locations) - 1)
        placed.endpoint = locations[0]
        self.rules.place(placed, ())


class Executor:
    def __init__(self, world, location):
        self.world, self.location, self.recalls = world, location, Recalls()
        self.longest_queue = 0
        self.start()
        world.repeat(0.7, self._report)

    def start(self):
        self.is_alive, self.socket = True, f"socket {next(self.world.numbers)}"
        self._queue, self._seen, self._is_busy = collections.deque(), set(), False
        self._report()
        self._report_free()

    def kill(self):
        self.is_alive, self.socket = False, None

    def receive(self, message):
        placed, function, _ = message
        # Each function runs once in a try.
        if self.is_alive and (placed.name, function) not in self._seen:
            self._seen.add((placed.name, function))
            self._queue.append(message)
            self.longest_queue = max(self.longest_queue, len(self._queue))
            if not self._is_busy:
                self._next()

    def _report(self):
        if self.is_alive:
            report = control.Report(self.location, has_sidecar=True, has_isolation=True)
            for scheduler in self.world.schedulers:
                self._tell(scheduler, "heartbeat", scheduler.rules.note_report, report, self.socket)

    def _report_free(self):
        for scheduler in self.world.schedulers:
            self._tell(scheduler, "status", scheduler.taken.discard, self.location)

    def _tell(self, scheduler, socket, *event):
        return self.world.send((self.location, socket), scheduler, scheduler.handle, *event)

    def _next(self):
        self._is_busy = bool(self._queue)
        if self._queue:
            self._go_on(self._run(*self._queue.popleft()), self.socket)

    def _go_on(self, steps, socket):
        """Run a generator that yields the times at which it goes on, while the process lives."""
        if socket == self.socket:
            at = next(steps, None)
            if at is None:
                self.world.at(self.world.now, self._go_on_with_next, socket)
            else:
                self.world.at(at, self._go_on, steps, socket)

    def _go_on_with_next(self, socket):
        if socket == self.socket:
            self._next()

    def _run(self, placed, function, state):
        """`state` has the versions that the first function has read, or an error."""
        job, world = placed.call, self.world
        try:
            if isinstance(state, Exception):
                raise state
            if function == 0:
                self.recalls.check_first(placed.name)
                job.runs += 1
                state = {key: world.store[key] for key in job.updates}
            else:
                self.recalls.check_later(placed.name, summary_of(job))
            is_last = function == len(job.functions) - 1
            yield world.now + (job.seconds if is_last else 0.002) * world.random.uniform(0.5, 1.5)
            if is_last:
                yield from self._commit(placed, state)
                state = None
        except TemporaryError as error:
            state = error
        if function + 1 in placed.locations:
            follower = world.executors[placed.locations[function + 1]]
            world.send(self, follower, follower.receive, (placed, function + 1, state))
        elif state is not None:
            self._hand_back(placed, state)
        if isinstance(job, SingleJob):
            self._report_free()

    def _commit(self, placed, read):
        job, world, name = placed.call, self.world, placed.name.encode()
        commit_id = placed.context.ids.transaction_id or placed.name
        written = sorted(summary_of(job).written)
        intent = control.Intent(placed.name, commit_id, written, placed.context.retry.ticket)
        decisions, ended_try = [], ""

        def decide(rules):
            decisions.append(rules.decide(name, intent))

        yield max(self._tell(one, "link", decide, one.rules) for one in world.schedulers) + world.delay()
        error = None
        if conflict := control.Conflict.among(decisions):
            error = Yielded(conflict.key)
        elif control.ABANDONED not in decisions:
            yield world.now + world.random.uniform(0.001, 0.01)
            changed = [key for key in read if world.store[key] != read[key]]
            if changed and commit_id not in world.commits:
                error = TemporaryError("conflict", CONFLICT, changed[0])
            else:
                world.commit(commit_id, job)
                ended_try = placed.name
            yield world.now + world.delay()
        for scheduler in world.schedulers:
            self._tell(scheduler, "link", scheduler.rules.note_outcome, name, b"", ended_try)
        if error:
            raise error

    def _hand_back(self, placed, error):
        job, scheduler = placed.call, placed.call.scheduler
        if isinstance(error, Recalled):
            assert list(error.causes) == [RECALLED]
            self._tell(scheduler, "retries", scheduler.rules.take_back, placed.name)
            return
        summary = summary_of(job)._replace(causes=error.causes)
        try:
            context = RetryPolicy(DEADLINE_S).next_try(placed.context, summary, "", "", self.world.now)
        except Refused as last:
            self.world.answer(job, str(last))
            self._tell(scheduler, "link", scheduler.rules.end_try, placed.name)
        else:
            self._tell(scheduler, "retries", scheduler.rules.hand_back, context)


def summary_of(job):
    names = {digest_of(key): key for key in (*job.updates, *job.puts)}
    return TrySummary(written=frozenset(names), read=frozenset(map(digest_of, job.updates)), names=names)


class World:
    def __init__(self, seed, schedulers, executors):
        self.random, self.now, self.numbers = random.Random(seed), 1.0, itertools.count()
        self._events, self._arrivals, self._delay_max_s = [], {}, self.random.choice([0.0002, 0.002])
        #: The number of writes of each key, the ids of all commits, and all calls.
        self.store, self.commits, self.jobs = collections.Counter(), set(), []
        self.schedulers = [Scheduler(self, f"scheduler {number}") for number in range(schedulers)]
        self.executors = {name: Executor(self, name) for name in executors}
        self.run_for(0.1)

    def clock(self):
        return self.now

    def delay(self):
        return self.random.uniform(0.00005, self._delay_max_s)

    def at(self, time, action, *arguments):
        heapq.heappush(self._events, (time, next(self.numbers), action, arguments))

    def repeat(self, each_s, action):
        self.at(self.now + each_s, lambda: (action(), self.repeat(each_s, action)))

    def send(self, sender, receiver, action, *arguments):
        """Deliver a message after the earlier ones between these two, and return its time."""
        arrival = max(self.now + self.delay(), self._arrivals.get((sender, receiver), 0))
        self._arrivals[sender, receiver] = arrival
        self.at(arrival, action, *arguments)
        return arrival

    def submit(self, job, after_s=0.0):
        self.jobs.append(job)
        self.at(self.now + after_s, job.scheduler.handle, job.scheduler.rules.admission.enter, job)
        return job

    def commit(self, commit_id, job):
        if commit_id not in self.commits:
            self.commits.add(commit_id)
            self.store.update([*job.updates, *job.puts])
            job.effects += 1
            job.answered_at = self.now

    def answer(self, job, error):
        job.errors.append(error)
        job.answered_at = job.answered_at or self.now

    def run_for(self, seconds):
        end = self.now + seconds
        while self._events[0][0] <= end:
            self.now, _, action, arguments = heapq.heappop(self._events)
            action(*arguments)
        self.now = end

    def drain(self, within_s):
        """Run until the living schedulers have no call left."""
        end = self.now + within_s
        while self.now < end:
            self.run_for(0.1)
            living = [one.rules for one in self.schedulers if one.is_alive]
            is_answered = all(job.answered_at for job in self.jobs if job.scheduler.is_alive)
            if is_answered and not any(
                one.tries.running or one.admission.waiting_calls for one in living
            ):
                return
        raise AssertionError(f"calls are left after {within_s} s")

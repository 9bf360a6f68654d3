"""Schedulers with the adapter's own rules, and models of executors and the store, in simulated time.

A seed decides each delay and each fault. Messages between two parties keep their order, as on a socket,
but they can be lost.
"""

import collections
import heapq
import itertools
import random

from aft_cloudburst._protocol.call_context import CallContext, CallId
from aft_cloudburst._protocol.roll_call import Order
from aft_cloudburst._protocol.try_summary import digest_of
from aft_cloudburst._scheduler.admission.admission import Limits
from aft_cloudburst._scheduler.admission.call import Call, CallState
from aft_cloudburst._scheduler.commit_barrier import Held
from aft_cloudburst._scheduler.rules import Rules
from aft_cloudburst._scheduler.tries import Step, Try
from tests.cloudburst_call_states import check_states
from tests.cloudburst_executor_model import DEADLINE_S, Executor


class Job(Call):
    """A call whose first function adds 1 to each of `updates` and puts `puts`. The last one commits."""

    has_future, own_future = True, ""
    #: Whether all functions but the last run in parallel, and whether the first ones send a message.
    has_branches = sends = is_single = False

    def __init__(self, scheduler, functions, updates=(), puts=(), seconds=0.01, is_direct=False):
        """`functions` lists the replicas of each function."""
        name = f"call {len(scheduler.world.jobs)}"
        context = CallContext(CallId(scheduler=scheduler.name), needs_commit_permission=True)
        super().__init__(name, repr(functions), context, name, 100)
        self.scheduler, self.functions, self.seconds = scheduler, functions, seconds
        self.updates, self.puts = updates, puts
        self.response_address = name if is_direct else ""
        self.runs, self.effects, self.errors, self.answered_at = 0, 0, [], None
        #: How often each function has sent its message.
        self.sent = collections.Counter()

    def without_permission(self):
        """Be a direct call on a store without isolation levels, whose sink waits for no scheduler."""
        self.has_future, self.response_address = False, self.call_id
        self.context = self.context._replace(needs_commit_permission=False)
        return self

    def predecessors(self, function):
        if self.has_branches:
            return list(range(function)) if function == len(self.functions) - 1 else []
        return [function - 1] if function else []

    def steps(self, placed):
        return {
            name: Step(
                location,
                list(map(str, self.predecessors(int(name)))),
                ["0"] if name != "0" and not self.predecessors(int(name)) else [],
            )
            for name, location in placed.locations.items()
        }

    def addressed(self, placed, schedules):
        return schedules

    def replicas(self):
        away = self.scheduler.rules.membership.away
        return [[one for one in some if one not in away] for some in self.functions]

    def label(self, context):
        return self.call_id

    def start_message(self, placed, after):
        return placed, 0, {"marked": self.scheduler.commits_of(self.updates)}


class SingleJob(Job):
    """In cluster mode, an executor takes one single function at a time."""

    is_single = True

    def must_wait_for_executor(self):
        [living] = self.replicas()
        return bool(living) and self.scheduler.taken.issuperset(living)


class Scheduler:
    def __init__(self, world, name):
        self.world, self.name, self.is_alive = world, name, True
        self.forget_reports()
        self.taken, self._claims_version = set(), 0
        world.repeat(0.2, self._check)

    def forget_reports(self):
        """Be a scheduler that has just started."""
        world = self.world
        self.rules = Rules(DEADLINE_S, Limits(), world.clock, world.clock, world.random.random())

    def handle(self, event, *arguments):
        """Take an event, and then do what the dispatcher and the main loop do."""
        if not self.is_alive:
            return None
        result, rules = event(*arguments), self.rules
        while rules.failures:
            call, context, why = rules.failures.popleft()
            self.world.answer(call, why, context)
            rules.end_call(call)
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
        questions = rules.rescue.roll_calls.questions
        while questions:
            self._ask(*questions.pop(0))
        if rules.admission.reservations.version != self._claims_version:
            self._send_claims()
        if self.world.checks_states:
            check_states(rules, [job for job in self.world.jobs if job.scheduler is self])
        return result

    def _ask(self, socket, name, roll_call):
        witness = self.world.witnesses[socket]
        orders = [Order(*order) for order in roll_call.orders]
        self.world.orders += len(orders)
        self.world.send(self, (witness.location, socket), witness.answer, self, socket, name, orders)

    def commits_of(self, keys):
        """Name the announced commits of these keys that have no outcome yet, and are still awaited."""
        barrier = self.rules.barrier
        names = barrier.writers_of([digest_of(key) for key in keys]) if self.is_alive else ()
        return {name for name in names if barrier.must_wait(Held(None, [name], 0.25))}

    def submit(self, job):
        self.rules.admission.enter(job)

    def _check(self):
        world = self.world
        self.handle(
            self.rules.check,
            lambda socket: world.witnesses[socket].is_connected(self, socket),
            lambda one: world.executors[one].is_alive,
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
        taken = self.taken if call.is_single else ()
        for function, some in enumerate(call.functions):
            cut_off = self.rules.rescue.cuts.unfit(call.replicas(), locations.values())
            for avoided in (self.rules.membership.away, taken, cut_off, *self.rules.avoided_by(call)):
                some = [one for one in some if one not in avoided] or some
            locations[str(function)] = self.world.random.choice(some)
        if call.is_single:
            self.taken.add(locations["0"])
        context = call.context.with_ids(try_name=f"try {next(self.world.numbers)}")
        placed = Try(call, context, locations, str(len(locations) - 1))
        placed.endpoint = locations["0"]
        self.rules.place(placed, ())


class World:
    def __init__(self, seed, schedulers, executors):
        self.random, self.now, self.numbers = random.Random(seed), 1.0, itertools.count()
        self._events, self._arrivals, self._delay_max_s = [], {}, self.random.choice([0.0002, 0.002])
        #: The number of writes of each key, and all calls.
        self.store, self.jobs = collections.Counter(), []
        #: How many results all sinks have sent to callers.
        self.responses = 0
        #: For the id of each commit: the id to which it forwards, or else the id itself.
        self.commits = {}
        #: The process behind each socket that reports, and the number of orders in all roll calls.
        self.witnesses, self.orders = {}, 0
        #: The share of the messages that is lost, and the pairs of parties that are cut off.
        self.loss, self.cuts = 0.0, set()
        self.checks_states = False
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
        if self.connects(sender, receiver) and not (self.loss and self.random.random() < self.loss):
            self.at(arrival, action, *arguments)
        return arrival

    def connects(self, *parties):
        """Whether there is no cut between two schedulers or executors, or sockets of these."""
        if not self.cuts:
            return True
        machines = (one[0] if isinstance(one, tuple) else getattr(one, "name", one) for one in parties)
        return frozenset(machines) not in self.cuts

    def cut(self, one, other, after_s, for_s):
        self.at(self.now + after_s, self.cuts.add, frozenset((one, other)))
        self.at(self.now + after_s + for_s, self.cuts.discard, frozenset((one, other)))

    def submit(self, job, after_s=0.0):
        self.jobs.append(job)
        self.at(self.now + after_s, job.scheduler.handle, job.scheduler.submit, job)
        return job

    def commit(self, commit_id, job):
        if commit_id not in self.commits:
            self.commits[commit_id] = commit_id
            self.store.update([*job.updates, *job.puts])
            job.effects += 1
            job.answered_at = self.now

    def answer(self, job, error, context):
        job.errors.append(error + "; may have taken effect" * context.retry.is_in_doubt)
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
            jobs = [job for job in self.jobs if job.scheduler.is_alive]
            if not any(one.tries.running or one.admission.waiting_calls for one in living) and all(
                job.answered_at and job.state is CallState.ENDED for job in jobs
            ):
                return
        raise AssertionError(f"calls are left after {within_s} s")

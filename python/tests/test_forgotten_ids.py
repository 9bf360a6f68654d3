"""The fake forgets an id as early as a sidecar may, so a test finds a missing `remember`."""

from __future__ import annotations

import pytest

import aft
from aft import dag
from aft.testing import FakeAft

KEPT_S = 4 * 3600
DAY_S = 86_400
WEEK_S = 7 * 86_400


def count(txn):
    return txn.increment("n")


def in_block(client, **options):
    try:
        with client.transaction(**options) as txn:
            count(txn)
    except aft.AlreadyCommitted:
        pass


def in_plan(client, **options):
    dag.run(lambda: dag.call(dag.function(count)), client=client, **options)


def in_steps(client, **options):
    try:
        with client.step(name="first", **options) as first:
            count(first)
        with client.step(first.token, name="last") as last:
            last.commit()
    except aft.AlreadyCommitted:
        pass


CALLS = [
    lambda client, **options: client.run(count, **options),
    lambda client, **options: client.increment("n", **options),
    lambda client, **options: client.update("n", lambda old: b"%d" % (int(old or 0) + 1), **options),
    in_block,
    in_steps,
    in_plan,
]


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize("scope", [None, "billing"])
@pytest.mark.parametrize("was_aborted", [False, True])
@pytest.mark.parametrize(("remember", "kept_s"), [(None, DAY_S), (60, DAY_S), (WEEK_S, WEEK_S)])
def test_an_id_takes_effect_again_when_its_time_is_over(call, scope, was_aborted, remember, kept_s):
    fake = FakeAft()
    client = fake.client()
    if was_aborted:
        client.resolve("event", scope=scope)
    for passed_s, total in ((0, b"1"), (kept_s - 1, b"1"), (2, b"2"), (1, b"2")):
        fake.advance(passed_s)
        call(client, id="event", scope=scope, remember=remember)
        assert fake.values == {"n": total}


def test_the_first_delivery_decides_how_long_an_id_is_remembered():
    fake = FakeAft()
    fake.client().run(count, id="event", remember=WEEK_S)
    fake.advance(DAY_S + 1)
    assert fake.outcome("event") is None
    for remember in (WEEK_S, None):
        assert fake.client().run(lambda txn: 1 / 0, id="event", remember=remember).value == 1


def test_a_replay_has_nothing_of_an_earlier_use_of_its_id():
    fake = FakeAft()
    fake.client().run(count, id="event", name="old")
    fake.advance(DAY_S + 1)
    fake.client().run(lambda txn: None, id="event")
    replay = fake.client().run(count, id="event", name="new")
    assert (replay.replayed, replay.has_value, replay.value) == (True, True, None)


def test_a_forgotten_id_that_tells_its_age_is_refused():
    fake, id = FakeAft(), aft.new_id()  # noqa: A001
    fake.client().run(count, id=id)
    fake.advance(KEPT_S + 1)
    with pytest.raises(aft.InvalidRequest, match="was made more than"):
        fake.client().run(count, id=id)
    with pytest.raises(aft.OutcomeUnknown):
        fake.client().resolve(id)
    assert fake.client().run(count, id=aft.new_id()).value == 2

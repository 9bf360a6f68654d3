"""In which order a scheduler runs the calls that have lost a conflict."""

from aft_cloudburst._protocol.call_context import CallContext
from aft_cloudburst._scheduler.key_reservations import HotKeys
from aft_cloudburst._scheduler.tries import Try


def with_losers(turn_s=3600, **keys_by_name):
    hot_keys = HotKeys(turn_s)
    for lost_at, (name, keys) in reversed(list(enumerate(keys_by_name.items(), 1))):
        context = CallContext(try_name=name, first_conflict_at=lost_at, hot_keys=keys)
        hot_keys.add(Try(None, context, {"sink": "executor"}, "sink"))
    return hot_keys


def started(hot_keys):
    return [loser.context.try_name for loser in hot_keys.due()]


def test_no_loser_overtakes_an_older_one_that_waits_for_its_key():
    hot_keys = with_losers(first=[1], both=[1, 2], last=[2], unrelated=[3])
    assert started(hot_keys) == ["first", "unrelated"]
    hot_keys.release("first")
    assert started(hot_keys) == ["both"]
    hot_keys.release("both")
    assert started(hot_keys) == ["last"]


def test_only_younger_calls_on_the_same_key_yield():
    hot_keys = with_losers(old=[1], young=[2])
    started(hot_keys)
    assert hot_keys.must_yield([2], first_conflict_at=0)
    assert hot_keys.must_yield([1, 2], first_conflict_at=2)
    assert not hot_keys.must_yield([1, 2], first_conflict_at=1)
    assert not hot_keys.must_yield([3], first_conflict_at=0)


def test_a_hung_loser_loses_its_turn():
    hot_keys = with_losers(turn_s=0, hung=[1], waiting=[1])
    assert [started(hot_keys), started(hot_keys)] == [["hung"], ["waiting"]]

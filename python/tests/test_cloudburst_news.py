"""What a scheduler tells a try about the members that other tries have merged."""

from types import SimpleNamespace

from aft_cloudburst._plan import Plan
from aft_cloudburst._siblings import SiblingNews
from aft_cloudburst._tries import Tries, Try


def test_a_successor_learns_of_a_member_that_an_abandoned_try_adds_late():
    tries, merge = Tries(), SiblingNews(merged=[("voters", 7)]).encode()
    for name, call in ("old", "vote"), ("new", "vote"), ("other", "count"):
        tries.running[name] = Try(SimpleNamespace(call_id=call), Plan(try_name=name), {"": "node:0"}, "")
    tries.abandon(tries.running["old"])
    tries.note_news("old", merge)
    assert (tries.news_of("new").left, tries.news_of("other").left) == ({("voters", 7)}, set())
    assert tries.news_of("old").has_failed
    tries.note_news("new", merge)
    assert tries.news_of("new").left == set()

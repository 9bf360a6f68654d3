"""The session of a client is bounded, and names all commits of the client."""

import pickle
import threading

from aft._flows.base import session as _session
from aft._flows.base.session import CUMULATIVE, INCARNATIONS_MAX, RECENT_MAX, Session
from aft._protocol.flow import Request
from aft._wire import aft_pb2 as wire
from aft.testing import FakeAft


def commit(number, incarnation="a"):
    token = wire.CommitToken(
        id=f"t{number}.0", node="10.0.0.7", incarnation=incarnation, number=number, timestamp=99
    )
    return token.SerializeToString()


def named(commits):
    """The numbers of all commits that tokens of one incarnation name."""
    numbers = set()
    for token in map(wire.CommitToken.FromString, commits):
        numbers.update(range(1 if token.timestamp == CUMULATIVE else token.number, token.number + 1))
    return numbers


def test_a_long_session_names_all_commits_with_few_tokens():
    session = Session()
    # Answers to parallel requests come in any order.
    for number in [1000, *range(1, 1000)]:
        session.add(commit(number))
    assert len(session.commits()) <= RECENT_MAX + 1
    assert named(session.commits()) == set(range(1, 1001))


def test_a_session_over_many_restarts_is_bounded():
    session = Session()
    for incarnation in range(1000):
        session.add(commit(1, str(incarnation)))
    assert len(session.commits()) <= RECENT_MAX + INCARNATIONS_MAX


def test_old_commits_become_one_token(monkeypatch):
    session = Session([commit(1), commit(2), commit(3)])
    monkeypatch.setattr(_session, "RECENT_S", -1)
    assert (len(session.commits()), named(session.commits())) == (1, {1, 2, 3})


def test_each_thread_finds_its_own_commit():
    session, missed = Session(), []

    def work(first):
        for number in range(first, 1000, 4):
            session.add(commit(number))
            if number not in named(session.commits()):
                missed.append(number)

    threads = [threading.Thread(target=work, args=(first,)) for first in range(1, 5)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert (missed, named(session.commits())) == ([], set(range(1, 1000)))


def test_a_session_survives_pickle():
    session = Session(map(commit, range(1, 20)))
    assert named(pickle.loads(pickle.dumps(session)).commits()) == set(range(1, 20))


def test_the_own_node_gets_one_token_for_its_commits():
    session = Session()
    for number in [*range(1, 100), 101, 100]:
        session.add(commit(number), is_local=True)
    short = Request.FromString(session.fields(is_local=True)).after
    assert (len(short), named(short)) == (1, set(range(1, 102)))
    assert tuple(Request.FromString(session.fields(is_local=False)).after) == session.commits()


def test_the_own_node_gets_a_commit_of_another_node_by_name(monkeypatch):
    session = Session()
    session.add(commit(7, "other"))
    session.add(commit(1), is_local=True)
    assert commit(7, "other") in Request.FromString(session.fields(is_local=True)).after
    monkeypatch.setattr(_session, "RECENT_S", -1)
    tokens = map(wire.CommitToken.FromString, Request.FromString(session.fields(is_local=True)).after)
    assert {(one.incarnation, one.number) for one in tokens} == {("other", 7), ("a", 1)}


def test_the_id_of_a_dag_is_plain_text():
    client = FakeAft().client()
    client.run(lambda txn: txn.put("k", b"1"))

    assert client.run_dag(lambda id: client.run(lambda txn: type(id), id=id).value).value is str  # noqa: A006

"""A package with several DAGs is deployed, changed and rolled back, on executors that do not have it."""

import itertools
import json
import textwrap
from concurrent.futures import ThreadPoolExecutor

import pytest

from cloudburst_cluster import PATIENCE_S, Installation, checkout, dump, messages, running
from daemon import until

AGENCY = {
    "__init__.py": "",
    "model.py": """
        import dataclasses, enum

        class State(enum.Enum):
            BOOKED = 1
            CANCELLED = 2

        @dataclasses.dataclass
        class Trip:
            state: State
            def fee(self):
                from . import prices
                return prices.fee()
    """,
    "prices.py": """
        import functools, yaml

        @functools.lru_cache(maxsize=None)
        def fee():
            return yaml.safe_load("fee: {fee}")["fee"]
    """,
    "trips.py": """
        from . import prices
        from .model import State, Trip

        def book(cloudburst, trip):
            if cloudburst.get(trip) is None:
                cloudburst.put(trip, Trip(State.BOOKED))
            return [prices.fee(), cloudburst.get(trip).fee()]

        def confirm(cloudburst, fees):
            return [*fees, prices.fee()]

        def cancel(cloudburst, trip):
            if cloudburst.get(trip) == Trip(State.BOOKED):
                cloudburst.put(trip, Trip(State.CANCELLED))
                cloudburst.put("refunds", (cloudburst.get("refunds") or 0) + 1)
            return [prices.fee(), cloudburst.get(trip).fee()]

        def echo(cloudburst, trip):
            return trip == Trip(State.BOOKED), trip, 1 / prices.fee()
    """,
}
DEPLOY = """
    sys.path.insert(0, sys.argv[2])
    from agency import trips
    from aft_cloudburst import Dag
    dags = {
        "book": Dag({"book": trips.book, "confirm": trips.confirm}, [("book", "confirm")]),
        "cancel": Dag({"cancel": trips.cancel}),
        **{name: Dag({"echo": trips.echo}) for name in sys.argv[3:]},
    }
    print(aft_cloudburst.deploy_application(connection, "agency", dags))
"""


@pytest.fixture(params=["stand-in", pytest.param("checkout", marks=pytest.mark.own_network)])
def cloudburst(request):
    with running(checkout() if request.param == "checkout" else Installation()) as started:
        yield started


def succeed(cloudburst, program, *arguments):
    ended = cloudburst.python(program, *map(str, arguments))
    assert ended.returncode == 0, ended.stderr
    return ended.stdout.strip()


def write_agency(place, fee):
    """Each fee has a directory of its own, so that no cached module hides a change."""
    package = place / str(fee) / "agency"
    package.mkdir(parents=True, exist_ok=True)
    for name, text in AGENCY.items():
        (package / name).write_text(textwrap.dedent(text).replace("{fee}", str(fee)))
    return package.parent


def call(dag, trip):
    return messages().DagCall(name=dag, function_args={dag: {"values": [dump(trip)]}})


def test_the_dags_of_an_application_switch_together_under_load_and_are_rolled_back(cloudburst, tmp_path):
    #: The fee of each call, in their order.
    fees = []
    is_over = False

    def travel():
        trips = 0
        while not is_over:
            trips += 1
            # An earlier version may have booked and cancelled the first trip.
            for dag, trip in [("book", trips), ("cancel", trips), ("cancel", 1)]:
                result = cloudburst.run(call(dag, f"trip {trip}"))
                assert result == [result[0]] * len(result)
                assert isinstance(result, list)
                fees.append(result[0])
        return trips

    def await_fee(fee):
        seen = len(fees)
        until(lambda: load.done() or fees[seen:].count(fee) >= 6, PATIENCE_S)

    assert succeed(cloudburst, DEPLOY, write_agency(tmp_path, 10)) == "1"
    with ThreadPoolExecutor(1) as thread:
        load = thread.submit(travel)
        try:
            await_fee(10)
            for version, fee in (2, 20), (3, 30):
                assert succeed(cloudburst, DEPLOY, write_agency(tmp_path, fee)) == str(version)
                await_fee(fee)
            assert succeed(cloudburst, "print(aft_cloudburst.rollback(connection, 'agency'))") == "2"
            await_fee(20)
            assert succeed(cloudburst, DEPLOY, write_agency(tmp_path, 10)) == "1"
            await_fee(10)
        finally:
            is_over = True
    assert cloudburst.result("refunds") == load.result()
    # A DAG that had switched later than the other one would have repeated a fee.
    assert [fee for fee, _ in itertools.groupby(fees)] == [10, 20, 30, 20, 10]
    listed = json.loads(cloudburst.operate("versions", "--json").stdout)["versions"]
    assert [(row["version"], row["is_current"]) for row in listed] == [(1, True), (2, False), (3, False)]


def test_classes_cross_between_client_and_function_and_a_traceback_has_the_source(cloudburst, tmp_path):
    program = """
        sys.path.insert(0, sys.argv[2])
        from agency.model import State, Trip
        result = connection.call_dag("echo", {"echo": [Trip(State.BOOKED)]}, client_id=sys.argv[2]).get()
        print(result[:2] == (True, Trip(State.BOOKED)) or result[0])
    """
    working = write_agency(tmp_path, 1)
    succeed(cloudburst, DEPLOY, working, "echo")
    assert succeed(cloudburst, program, working) == "True"
    assert cloudburst.run(call("book", "trip")) == [1, 1, 1]
    assert "cannot load agency.model.Trip" in cloudburst.python("connection.get_object('trip')").stderr

    failing = write_agency(tmp_path, 0)
    succeed(cloudburst, DEPLOY, failing, "echo")
    assert succeed(cloudburst, program, failing) == "ERROR: echo: division by zero"
    story = cloudburst.operate("calls", str(failing)).stdout
    assert 'File "agency/trips.py", line' in story
    assert "1 / prices.fee()" in story

    # A DAG that the new version does not have is removed.
    succeed(cloudburst, DEPLOY, working)
    assert not cloudburst.accepts(call("echo", "trip"))


def test_a_release_of_500_modules_deploys_in_a_few_seconds(tmp_path):
    package = tmp_path / "large"
    package.mkdir()
    functions = "".join(f"def step{number}(value):\n    return value + 1\n" for number in range(20))
    for number in range(500):
        (package / f"part{number}.py").write_text(functions)
    imports = "".join(f"from . import part{number}\n" for number in range(500))
    (package / "__init__.py").write_text(imports + "def run(cloudburst): return part499.step0(1)")
    program = """
        import time
        sys.path.insert(0, sys.argv[2])
        import large
        began = time.process_time(), time.monotonic()
        aft_cloudburst.deploy(connection, "large", {"run": large.run})
        print(time.process_time() - began[0], time.monotonic() - began[1])
    """
    with running(Installation(), executors=1) as cloudburst:
        processor_s, elapsed_s = map(float, succeed(cloudburst, program, tmp_path).split())
        print(f"{processor_s:.2f} s of the client's processor, {elapsed_s:.2f} s in all")  # noqa: T201
        assert processor_s < 3
        # The wall clock has a wide margin, because the machine may be busy.
        assert elapsed_s < PATIENCE_S / 2
        assert cloudburst.run(messages().DagCall(name="large")) == 2

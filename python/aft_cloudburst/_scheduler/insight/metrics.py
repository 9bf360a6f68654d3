"""The calls of each DAG and single function, in the text format of Prometheus."""

import itertools
from typing import Callable, Iterator, NamedTuple, Sequence

from .history import BUCKETS, OUTCOMES
from .table import GroupSummary


class _Metric(NamedTuple):
    name: str
    kind: str
    help: str
    #: Takes the metric's name, the labels of a group, and the group.
    samples: Callable[[str, str, GroupSummary], Iterator[str]]


def _single(value_of: Callable[[GroupSummary], float]) -> Callable[..., Iterator[str]]:
    return lambda name, labels, group: iter([f"{name}{{{labels}}} {value_of(group)}"])


def _outcomes(name: str, labels: str, group: GroupSummary) -> Iterator[str]:
    for outcome in OUTCOMES:
        yield f'{name}{{{labels},outcome="{outcome}"}} {group.totals.outcomes[outcome]}'


def _latencies(name: str, labels: str, group: GroupSummary) -> Iterator[str]:
    counts = list(itertools.accumulate(group.totals.latencies))
    for end, count in zip([*map("{:g}".format, BUCKETS), "+Inf"], counts):
        yield f'{name}_bucket{{{labels},le="{end}"}} {count}'
    yield f"{name}_sum{{{labels}}} {group.totals.seconds}"
    yield f"{name}_count{{{labels}}} {counts[-1]}"


_METRICS = [
    _Metric("aft_cloudburst_calls_total", "counter", "Calls that have ended.", _outcomes),
    _Metric(
        "aft_cloudburst_call_seconds",
        "histogram",
        "Time from the arrival of a call at the scheduler to its end.",
        _latencies,
    ),
    _Metric(
        "aft_cloudburst_retries_total",
        "counter",
        "Attempts that have needed a further one, after a conflict, a failure or a move.",
        _single(lambda group: group.totals.retries),
    ),
    _Metric(
        "aft_cloudburst_backlog_calls",
        "gauge",
        "Calls that wait in the scheduler.",
        _single(lambda group: group.waiting),
    ),
    _Metric(
        "aft_cloudburst_running_calls",
        "gauge",
        "Calls that run on executors, or are queued there.",
        _single(lambda group: group.running),
    ),
    _Metric(
        "aft_cloudburst_oldest_call_seconds",
        "gauge",
        "Age of the oldest unfinished call, or 0.",
        _single(lambda group: group.oldest_s),
    ),
]


def render(groups: Sequence[GroupSummary]) -> str:
    """Give the body of ``/metrics``."""
    lines = []
    for metric in _METRICS:
        lines += [f"# HELP {metric.name} {metric.help}", f"# TYPE {metric.name} {metric.kind}"]
        for group in groups:
            labels = f'dag="{_escaped(group.names["name"])}",kind="{group.names["kind"]}"'
            lines += metric.samples(metric.name, labels, group)
    return "\n".join(lines) + "\n"


def _escaped(value: str) -> str:
    return value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")

"""The Grafana board and the alert rules, against the metrics of real daemons."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import urllib.request
from collections.abc import Callable
from pathlib import Path

import aft
import pytest
import yaml

from anna import Server, storage
from cloudburst_cluster import Installation, running
from cluster import Cluster
from daemon import Daemon, Served, until
from manifests import CLUSTER, ROOT, program
from ports import free_offset, free_port
from redis_server import Redis
from wire import Raw

ALERTS = CLUSTER / "prometheus/alerts.yaml"
RULES = yaml.safe_load(ALERTS.read_text())["groups"][0]["rules"]
BOARD = CLUSTER / "grafana/aft.json"
QUERIES = [
    target["expr"].replace("$__rate_interval", "5m")
    for panel in json.loads(BOARD.read_text())["panels"]
    for target in panel.get("targets", [])
]
#: Prometheus adds these labels to each metric.
TARGET_LABELS = {"instance", "job"}


def promtool(*arguments: str, text: str | None = None) -> None:
    command = [program("promtool"), *arguments]
    ended = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr


def metrics_after_work(daemon: Daemon) -> str:
    with Raw(daemon.ipc) as raw:
        raw.write({"k": b"v"})
        raw.abort(raw.start().id)
    with aft.Client(daemon.ipc, deadline=60) as client:
        client.declare_group('a "topic"\n', "a \\group")
        client.run(lambda txn: txn.emit("without a group", b""))
    for name in ("aft_store_reachable", "aft_queue_backlog_messages", "aft_queue_ungrouped_messages"):
        until(lambda: name in daemon.admin("/metrics"), 60)  # noqa: B023
    return daemon.admin("/metrics")


def metrics_of(place: Path, *command: str) -> str:
    daemon = Served(place / "otherlog", (*command, "--port-offset", free_offset()))
    try:
        return daemon.wait_until_ready().admin("/metrics")
    finally:
        daemon.kill()


def metrics_of_scheduler() -> str:
    admin = f"127.0.0.1:{free_port()}"
    with running(Installation(), of_scheduler=["--admin", admin]) as cloudburst:
        cloudburst.result(cloudburst.single([], name=cloudburst.function('a "name"\\\n')))
        with urllib.request.urlopen(f"http://{admin}/metrics") as response:
            text = response.read().decode()
    promtool("check", "metrics", text=text)
    return text


def test_promtool_accepts_the_metrics(start: Callable[..., Daemon], server: Server, place: Path) -> None:
    program("redis-server")
    redis = Redis(place).start()
    try:
        stores = [(), ("--storage", "redis", "--redis-url", redis.url)]
        for name, store in enumerate([*stores, storage(server, "--port-offset", free_offset())]):
            promtool("check", "metrics", text=metrics_after_work(start(*store, name=str(name))))
    finally:
        redis.kill()
    promtool("check", "metrics", text=metrics_of(place, "manager"))
    promtool("check", "metrics", text=metrics_of(place, "lb", "--peer", "127.0.0.1"))


def test_each_query_names_metrics_and_labels_that_exist(cluster: Cluster, place: Path) -> None:
    daemon = cluster[0].daemon
    until(lambda: "aft_gossip_lag_seconds" in daemon.admin("/metrics"), 60)
    promtool("check", "metrics", text=daemon.admin("/metrics"))
    text = metrics_after_work(daemon) + metrics_of(place, "lb", "--peer", "127.0.0.1")
    # This counter appears with the first panic, which a test cannot cause.
    assert '"aft_panics_total"' in (ROOT / "crates/program/ops/src/panics.rs").read_text()
    text += "aft_panics_total 1\n" + metrics_of_scheduler()
    for query in QUERIES + [rule["expr"] for rule in RULES if rule["alert"] != "AftDown"]:
        names = re.findall(r"\b(?:aft|process)_\w+", query)
        samples = [re.findall(rf"^{name}[{{ ].*", text, re.MULTILINE) for name in names]
        assert names, query
        assert all(samples), f"a metric does not exist: {query}"
        labels = set(re.findall(r'(\w+)=("[^"]*")', "".join(samples[0])))
        assert set(re.findall(r'(\w+)=("[^"]*")', query)) <= labels, query
        grouped = set(re.findall(r"\w+", " ".join(re.findall(r" by \(([^)]*)\)", query))))
        assert grouped <= {name for name, _ in labels} | TARGET_LABELS, query


def test_prometheus_can_parse_each_query(place: Path) -> None:
    rules = [{"record": f"panel_{number}", "expr": query} for number, query in enumerate(QUERIES)]
    (place / "board.yaml").write_text(yaml.safe_dump({"groups": [{"name": "board", "rules": rules}]}))
    promtool("check", "rules", str(ALERTS), str(place / "board.yaml"))


#: For each alert, series that are healthy, and series that are not. There is one sample each minute.
BUCKET = 'aft_request_seconds_bucket{kind="commit",le="%s"}'
CASES = {
    "AftDown": {'up{job="aft-nodes"}': ("1x30", "0x30")},
    "AftStoreUnreachable": {"aft_store_reachable": ("1x30", "0x30")},
    "AftStoreDataLost": {"aft_store_data_lost": ("0x30", "1x30")},
    "AftStorePausesLong": {"aft_store_pause_seconds": ("0.02x22 3 3 0.02x5", "0.02+0.02x30")},
    "AftStoreErrors": {
        'aft_store_errors_total{kind="unconfirmed"}': ("0+1x30", "0+60x30"),
        'aft_store_errors_total{kind="conflict"}': ("0+600x30", "0x30"),
    },
    "AftStoreTaskFails": {
        'aft_store_task_failures_total{task="sweep"}': ("0x14 1x15", "0x4 1x4 2x4 3x4 4x4 5x5")
    },
    "AftClockOff": {"aft_clock_off_seconds": ("0x30", "-90x30")},
    "AftPeersSilent": {"aft_members": ("2x30", "2x30"), "aft_members_live": ("2x30", "1x30")},
    "AftCommitsSlow": {
        BUCKET % "1": ("0+100x30", "0+90x30"),
        BUCKET % "2": ("0+100x30", "0+100x30"),
        BUCKET % "+Inf": ("0+100x30", "0+100x30"),
    },
    "AftRequestsLate": {"aft_requests_late_total": ("7x30", "0+1x30")},
    "AftTransactionOld": {"aft_oldest_transaction_seconds": ("20x30", "400x30")},
    "AftVersionsGone": {"aft_versions_gone_total": ("9x30", "0+1x30")},
    "AftQueueBacklogOld": {
        'aft_queue_oldest_message_seconds{instance="a",topic="t",group="g"}': ("20x30", "0+60x30"),
        'aft_queue_oldest_message_seconds{instance="b",topic="t",group="g"}': ("20x30", "0+60x30"),
    },
    "AftQueueWithoutGroup": {'aft_queue_ungrouped_messages{topic="t"}': ("0x30", "1x30")},
    "AftQueueDeadLetters": {'aft_queue_dead_letters{topic="t",group="g"}': ("0x30", "1x30")},
    "AftCallsStuck": {
        'aft_cloudburst_oldest_call_seconds{dag="d",kind="dag"}': ("0+60x30", "0+60x30"),
        'aft_cloudburst_calls_total{dag="d",kind="dag",outcome="succeeded"}': ("0+1x30", "5x30"),
        'aft_cloudburst_calls_total{dag="d",kind="dag",outcome="failed"}': ("0x30", "0x30"),
    },
    "AftFilesExhausted": {
        "aft_build_info": ("1x30", "1x30"),
        "process_max_fds": ("1024x30", "1024x30"),
        "process_open_fds": ("100x30", "1000x30"),
    },
    "AftPanicked": {"aft_panics_total": ("0x30", "1x30")},
}


@pytest.mark.parametrize("is_sick", [False, True])
def test_the_alerts_fire_only_in_trouble(place: Path, is_sick: bool) -> None:
    assert CASES.keys() == {rule["alert"] for rule in RULES}
    tests = []
    for alert, series in CASES.items():
        firing = f'count(ALERTS{{alertname="{alert}",alertstate="firing"}})'
        expected = [{"labels": "{}", "value": 1}] if is_sick else []
        inputs = [{"series": name, "values": values[is_sick]} for name, values in series.items()]
        check = {"expr": firing, "eval_time": "25m", "exp_samples": expected}
        tests.append({"interval": "1m", "input_series": inputs, "promql_expr_test": [check]})
    (place / "cases.yaml").write_text(yaml.safe_dump({"rule_files": [str(ALERTS)], "tests": tests}))
    promtool("test", "rules", str(place / "cases.yaml"))


def test_each_alert_says_what_to_do() -> None:
    guide = (ROOT / "docs/operations.md").read_text()
    for rule in RULES:
        assert rule["annotations"]["runbook"]
        assert f"`{rule['alert']}`" in guide


def test_the_board_is_current() -> None:
    generated = subprocess.check_output([sys.executable, CLUSTER / "grafana/generate"], text=True)
    assert generated == BOARD.read_text(), "run cluster/grafana/generate > cluster/grafana/aft.json"

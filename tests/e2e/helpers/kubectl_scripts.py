"""Runs the scripts in `cluster/scripts` against recorded answers of kubectl, or a real control plane."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from control_plane import control_plane, request
from manifests import CLUSTER, program
from releases import extract

RECORDINGS = Path(__file__).parents[1] / "deployment/recordings"
RECORD_WITH = os.environ.get("AFT_RECORD_WITH")
API_SERVER = shutil.which("kube-apiserver", path=RECORD_WITH)
IMAGE = "registry.example:5000/aft:1.2"
READING = {"get", "auth", "api-resources", "logs"}


@dataclass
class Ended:
    status: int
    out: str
    error: str
    #: The calls of kubectl that may change something, without the options that all calls have.
    changes: list[str]


class Scripts:
    """Runs scripts with the fake kubectl. Each run has a recording of its own."""

    def __init__(self, place: Path, config: Path | None) -> None:
        self.config, self.calls, self.real = config, place / "calls", program("kubectl")
        fake = Path(__file__).with_name("fake_kubectl.py")
        (place / "kubectl").write_text(f'#!/bin/sh\nexec "{sys.executable}" -IS "{fake}" "$@"\n')
        (place / "kubectl").chmod(0o755)
        self.environment = {
            **os.environ,
            "PATH": f"{place}:{os.environ['PATH']}",
            "KUBECONFIG": str(config or os.devnull),
            "FAKE_KUBECTL_REAL": self.real,
            "FAKE_KUBECTL_CALLS": str(self.calls),
        }

    def run(self, name: str | None, script: str, *arguments: str) -> Ended:
        """Without the name of a recording, the script must not ask the cluster."""
        recording = RECORDINGS / f"{name}.jsonl" if name else Path(os.devnull)
        replayed = {} if self.config else {"FAKE_KUBECTL_RECORDING": str(recording)}
        self.calls.write_text("")
        command = [str(CLUSTER / "scripts" / script), *arguments]
        ended = subprocess.run(
            command, env=self.environment | replayed, capture_output=True, text=True, check=False
        )
        # Of a poll, only the last answer counts. So a replay does not depend on time.
        polls = itertools.groupby(
            self.calls.read_text().splitlines(True), lambda line: json.loads(line)[0]
        )
        lines = [list(poll)[-1] for _, poll in polls]
        if RECORD_WITH:
            recording.write_text("".join(lines))
        is_live = self.config and name
        assert is_live or lines == recording.read_text().splitlines(True), (
            "these are not the recorded calls"
        )
        calls = [json.loads(line)[0] for line in lines]
        own = [call.split("--namespace ")[1].split(" ", 1)[1] for call in calls]
        own = [call.removeprefix("--request-timeout 30s ") for call in own]
        changes = [call for call in own if call.split()[0] not in READING]
        changes = [call for call in changes if "--dry-run=server" not in call]
        return Ended(ended.returncode, ended.stdout, ended.stderr, changes)

    def prepare(self, *arguments: str) -> None:
        """Change the real cluster, if there is one."""
        if self.config:
            subprocess.run(
                [self.real, "--namespace", "aft", *arguments], env=self.environment, check=True
            )

    def prepare_with_release(self, version: str, script: str, *arguments: str) -> None:
        """Run a script of an earlier release on the real cluster, if there is one."""
        if self.config:
            tree = extract(version, self.calls.with_name(version), "cluster", "docs/configuration.md")
            subprocess.run(
                [tree / "cluster/scripts" / script, *arguments], env=self.environment, check=True
            )

    def change_node(self, name: str, status: dict[str, object]) -> None:
        """Report a status as the node's kubelet would."""
        if self.config:
            server = json.loads(self.config.read_text())["clusters"][0]["cluster"]["server"]
            assert request(server, "PATCH", f"/api/v1/nodes/{name}/status", {"status": status})


@contextlib.contextmanager
def real_cluster(place: Path) -> Iterator[Path | None]:
    """The kubeconfig of a new control plane, or None if this machine does not have its programs."""
    programs = Path(API_SERVER).parent if API_SERVER else None
    others = ("etcd", "kube-controller-manager", "kube-scheduler")
    if not programs or not all((programs / name).exists() for name in others):
        assert not RECORD_WITH, "AFT_RECORD_WITH lacks a program"
        yield None
        return
    with control_plane(programs, place) as config:
        yield config

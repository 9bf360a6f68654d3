"""Small DaemonSets with the names that the overlay cloudburst relies on, and their patches."""

from __future__ import annotations

import json
import subprocess

from kubectl_scripts import RECORDINGS
from manifests import Object, program

#: The containers that run Cloudburst, by the role of their node.
CONTAINERS = {
    "scheduler": ["scheduler-container"],
    "function": ["function-1", "function-2", "function-3"],
    "gpu": ["function-1"],
}
ANNA_CONFIG = 'threads:\n  routing: 4\n# It\'s 100% "text", and $no `command`.\n'
#: An operator's readiness probe, with the defaults that the API server would add.
OWN_PROBE = {
    "exec": {"command": ["true"]},
    "initialDelaySeconds": 1,
    "periodSeconds": 3,
    "timeoutSeconds": 20,
    "successThreshold": 1,
    "failureThreshold": 9,
}
_SOCKETS = [{"name": "ipc", "mountPath": "/requests"}]


def daemon_set(role: str) -> Object:
    """An operator has added a probe, a container behind the cache, and volumes around `ipc`."""
    containers = [_cloudburst(role, name, thread) for thread, name in enumerate(CONTAINERS[role])]
    pod: Object = {"nodeSelector": {"role": role}, "hostNetwork": True, "containers": containers}
    if role != "scheduler":
        cache = {
            "name": "cache-container",
            "image": "cache.example/cache:7",
            "env": [{"name": "NOTE", "value": 'it\'s "<odd>": $HOME & #1 \\ {a|b}\nsecond line'}],
            "resources": {"limits": {"memory": "8G"}},
            "volumeMounts": _SOCKETS,
        }
        containers += [cache, {"name": "logs", "image": "logs.example/logs:1"}]
        pod["volumes"] = [
            {"name": "before", "emptyDir": {}},
            {"name": "ipc", "hostPath": {"path": "/var/sockets"}},
            {"name": "after", "emptyDir": {}},
        ]
    return {
        "apiVersion": "apps/v1",
        "kind": "DaemonSet",
        "metadata": {"name": f"{role}-nodes", "namespace": "default"},
        "spec": {
            "selector": {"matchLabels": {"role": role}},
            "template": {"metadata": {"labels": {"role": role}}, "spec": pod},
        },
    }


def _cloudburst(role: str, name: str, thread: int) -> Object:
    variables = {"ROLE": "scheduler" if role == "scheduler" else "executor", "THREAD_ID": str(thread)}
    variables["ROUTE_ADDR"] = "anna.example"
    if role == "gpu":
        variables["EXECUTOR_TYPE"] = "GPU"
    env = [{"name": variable, "value": value} for variable, value in variables.items()]
    container = {"name": name, "image": "cloudburst.example/cloudburst:1", "env": env}
    if name == "function-2":
        container["readinessProbe"] = OWN_PROBE
    return container if role == "scheduler" else {**container, "volumeMounts": _SOCKETS}


def patched(workload: Object, patch: str) -> Object:
    """The result of a strategic merge patch. No cluster is asked."""
    command = [program("kubectl"), "patch", "--local", "--filename=-", "--output=json", "--patch", patch]
    return dict(json.loads(subprocess.check_output(command, input=json.dumps(workload), text=True)))


def calls_of(recording: str) -> list[str]:
    """The arguments of each call of kubectl in a recorded run of a script."""
    return [json.loads(line)[0] for line in (RECORDINGS / f"{recording}.jsonl").read_text().splitlines()]


def after(recording: str, workload: Object) -> Object:
    """A DaemonSet after the patches that a script has sent in a recorded run."""
    start = f"--namespace default patch daemonsets.apps {workload['metadata']['name']} --patch "
    for call in calls_of(recording):
        if call.startswith(start) and "--dry-run=server" not in call:
            workload = patched(workload, call.removeprefix(start))
    return workload

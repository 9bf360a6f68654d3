"""The functions of `scheduler_rig.orders`, alone here because a deployment takes the whole directory."""

import time
import uuid
from pathlib import Path


def work(cloudburst, folder, *_):
    """Write a key that only this run has, so that a second commit shows on any store."""
    is_broken = Path(folder, "broken").exists()
    run = Path(folder, "runs", uuid.uuid4().hex)
    run.touch()
    while Path(folder, "held").exists() and not run.stat().st_size:
        time.sleep(0.01)
    cloudburst.put(run.name, "done")
    if is_broken:
        raise ValueError("out of order")
    return run.name


def work_anew(cloudburst, folder):
    work(cloudburst, folder)
    return "new version"


def pad(cloudburst, folder, size):
    return work(cloudburst, folder) + "x" * size


def count(cloudburst, key, hold):
    while Path(hold).exists():
        time.sleep(0.05)
    total = (cloudburst.get(key) or 0) + 1
    cloudburst.put(key, total)
    return total


def ignore(cloudburst, *_):
    return None

"""What a registered function may use. `Client.register` sends this source with that of the function.

So a function may use only the names of this module, and both must run under Python 3.6.
"""

import os
import signal
import time
from pathlib import Path


def node():
    """The name of the machine on which the function runs."""
    return os.environ["TEST_NODE"]


def trap(name):
    """Wait for the test if it has set this trap. Only one run can take the trap's file."""
    armed = Path(os.environ["TEST_TRAPS"], name)
    sprung = armed.with_name(f"{name} {node()} {os.getpid()}")
    try:
        armed.rename(sprung)
    except FileNotFoundError:
        return
    while sprung.exists():
        time.sleep(0.001)


def note(path):
    """Add a line to a file, which stays even if the attempt fails."""
    with open(path, "a") as notes:
        notes.write("run\n")


def crash():
    os.kill(os.getpid(), signal.SIGKILL)


def add(cloudburst, key, amount=1):
    total = (cloudburst.get(key) or 0) + amount
    cloudburst.put(key, total)
    return total

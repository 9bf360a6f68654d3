"""When the supervisor of `--restart` stops, and what cannot stop it."""

import subprocess
import sys
from pathlib import Path

#: Each executor serves, and exits with the status 1. The third one departs.
PROGRAM = """
import os, sys
from aft_cloudburst._executor import supervisor

supervisor._AFTER_CRASH_S = 0
supervision = supervisor.supervise()
with open(sys.argv[1], "a") as starts:
    starts.write(".")
# The second start fails.
if os.path.getsize(sys.argv[1]) != 2:
    supervision.note_serving()
if os.path.getsize(sys.argv[1]) == 3:
    supervision.note_departure()
os._exit(1)
"""


def test_only_a_departure_ends_the_restarts_even_if_the_log_is_full(tmp_path):
    starts = tmp_path / "starts"
    with Path("/dev/full").open("w") as full:
        ended = subprocess.run([sys.executable, "-c", PROGRAM, starts], stderr=full, check=False)
    assert (ended.returncode, starts.read_text()) == (1, "...")

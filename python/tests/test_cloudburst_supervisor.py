"""The process that `--restart` leaves above an executor."""

import subprocess
import sys

#: A subreaper inherits orphans as the first process of a container does.
PROGRAM = """
import ctypes, os, time
from aft_cloudburst._executor.supervisor import supervise

PR_SET_CHILD_SUBREAPER = 36
ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1))
supervise()
reading, writing = os.pipe()
if not os.fork():
    orphan = os.fork()
    if orphan:
        os.write(writing, b"%d" % orphan)
    os._exit(0)
os.wait()
orphan = int(os.read(reading, 20))
until = time.monotonic() + 30
while os.path.exists(f"/proc/{orphan}") and time.monotonic() < until:
    time.sleep(0.01)
print("stays" if os.path.exists(f"/proc/{orphan}") else "reaped", flush=True)
os._exit(1)
"""


def test_an_orphan_such_as_a_committer_is_reaped_and_causes_no_restart():
    ended = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=False)
    assert (ended.returncode, ended.stdout, ended.stderr) == (1, "reaped\n", "")

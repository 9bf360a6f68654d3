"""The versions of a DAG that pays, for the tests of deployments."""

import os
import tempfile
import time

import aft_cloudburst


class Mark:
    """Is part of a version's code, and has a file for as long as a process holds that code."""

    def __init__(self, folder, version):
        self.folder, self.version, self.path = folder, version, None

    def __setstate__(self, state):
        vars(self).update(state)
        self.path = os.path.join(self.folder, f"{self.version} {os.getpid()} {id(self)}")
        open(self.path, "w").close()

    def __del__(self):
        if self.path:
            os.remove(self.path)


def deploy(connection, version, name="sell", marks=None, has_own_source=True):
    """Without a source of their own, the versions differ only in their closures, and share a worker."""
    mark = marks and Mark(marks, version)

    def charge(cloudburst, account, gate=""):
        balance = (cloudburst.get(account) or 0) + 1
        while gate and not os.path.exists(gate):
            open(gate + ".arrived", "w").close()
            time.sleep(0.01)
        cloudburst.put(account, balance)
        return [version, mark and None]

    def ship(cloudburst, charged):
        return [charged[0], version, mark and None][:2]

    with tempfile.TemporaryDirectory() as folder:
        note = os.path.join(folder, "version.txt")
        with open(note, "w") as file:
            file.write(str(version) if has_own_source else "")
        functions = {"charge": charge, "ship": ship}
        return aft_cloudburst.deploy(connection, name, functions, [("charge", "ship")], include=[note])

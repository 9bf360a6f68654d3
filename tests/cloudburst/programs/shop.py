"""The versions of a DAG that pays, for the tests of deployments."""

import os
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


def deploy(connection, version, name="sell", marks=None):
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

    return aft_cloudburst.deploy(
        connection, name, {"charge": charge, "ship": ship}, [("charge", "ship")]
    )

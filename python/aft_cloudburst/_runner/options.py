"""What all processes of one executor have in common."""

import os
from typing import List, NamedTuple


class Options(NamedTuple):
    """A worker gets these as JSON."""

    #: The random number that names the executor.
    executor: int
    ip: str
    thread_id: int
    schedulers: List[str]
    has_gpu: bool
    ipc_dir: str
    transport: str
    #: For how long a function may poll a missing key.
    deadline_s: float
    outside_functions: List[str]
    outside_prefixes: List[str]

    @property
    def name(self) -> str:
        """The name by which schedulers and other executors know this one."""
        return f"{self.ip}:{self.thread_id}"


def random_number() -> int:
    """Name an executor or a sender. A function may have seeded the module ``random``."""
    return int.from_bytes(os.urandom(8), "big")

"""The ports of Cloudburst's executors. Each executor adds its thread number."""

from typing import List

PIN, UNPIN, SINGLE_CALLS, SCHEDULES, TRIGGERS = range(4000, 4050, 10)
#: The port on which a scheduler takes the statuses of executors.
STATUS = 5007
#: The port on which it takes the registrations of functions.
REGISTRATIONS = 5001


def endpoints_of(location: str) -> List[str]:
    """List the endpoints of the executor ``ip:thread``."""
    ip, _, thread = location.rpartition(":")
    ports = PIN, UNPIN, SINGLE_CALLS, SCHEDULES, TRIGGERS
    return [f"tcp://{ip}:{port + int(thread)}" for port in ports]

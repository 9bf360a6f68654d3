"""Stands in for Cloudburst's management server. Without one, the scheduler stalls every 5 s."""

from importlib import import_module

_SCHEDULER_LIST_PORT = 7004
_REPORT_PORTS = 7003, 7005, 7006


def main() -> None:
    """Tell the scheduler that there is no other one, and discard all reports."""
    zmq = import_module("zmq")
    context = zmq.Context()
    poller = zmq.Poller()
    for port in (_SCHEDULER_LIST_PORT, *_REPORT_PORTS):
        socket = context.socket(zmq.PULL if port in _REPORT_PORTS else zmq.REP)
        socket.bind(f"tcp://*:{port}")
        poller.register(socket, zmq.POLLIN)
    while True:
        for socket, _ in poller.poll():
            socket.recv()
            if socket.type == zmq.REP:
                socket.send(b"")


if __name__ == "__main__":
    main()

"""Stands in for Hydro's management server, without which a scheduler in cluster mode stalls."""

import zmq

SCHEDULER_LIST, REPORTS = 7004, (7003, 7005, 7006)

context, poller = zmq.Context(), zmq.Poller()
for port in (SCHEDULER_LIST, *REPORTS):
    socket = context.socket(zmq.REP if port == SCHEDULER_LIST else zmq.PULL)
    socket.bind(f"tcp://*:{port}")
    poller.register(socket, zmq.POLLIN)
while True:
    for socket, _ in poller.poll():
        socket.recv()
        if socket.type == zmq.REP:
            # There are no other schedulers.
            socket.send(b"")

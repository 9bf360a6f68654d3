"""Anna keeps a socket for each reply address forever, so commands reuse their addresses."""

from __future__ import annotations

import subprocess

import zmq
from aft._wire import anna_pb2

from daemon import BINARY

# No other test uses this address, so no other command takes one of its ports.
OWN_IP = "127.0.77.3"
COMMANDS = [["check"], ["export"], ["anna-fill"]] * 4


def reply_addresses(commands):
    """Run the commands at the same time, until each has asked a routing thread that never answers."""
    with zmq.Context() as context, context.socket(zmq.PULL) as routing:
        port = routing.bind_to_random_port("tcp://127.0.0.1")
        store = ["--storage", "anna", "--anna-routing", f"127.0.0.1:{port}", "--ip", OWN_IP]
        running = [
            subprocess.Popen([BINARY, *command, *store], stdout=subprocess.DEVNULL)
            for command in commands
        ]
        try:
            by_client = {}
            while len(by_client) < len(commands):
                assert routing.poll(60_000)
                request = anna_pb2.KeyAddressRequest.FromString(routing.recv())
                by_client[request.request_id.partition(":")[0]] = request.response_address
            return set(by_client.values())
        finally:
            for process in running:
                process.kill()
                process.wait()


def test_commands_share_their_reply_addresses_also_if_they_run_at_the_same_time():
    in_a_row = set().union(*(reply_addresses([command]) for command in COMMANDS))
    assert len(in_a_row) == 1
    together = reply_addresses(COMMANDS) | reply_addresses(COMMANDS) | reply_addresses(COMMANDS)
    assert len(together) <= len(COMMANDS)

"""Like Anna's own client, this one asks one replica at random, and has no time-out."""

import itertools
import random

import zmq
from cloudburst.shared.proto import cloudburst_pb2 as messages

from anna.base_client import BaseAnnaClient

_GET, _PUT, _ROUTING_PORT = 1, 2, 6450


class _SocketCache:
    def __init__(self, context):
        self._context, self._cache = context, {}

    def get(self, address):
        if address not in self._cache:
            self._cache[address] = self._context.socket(zmq.PUSH)
            self._cache[address].linger = 0
            self._cache[address].connect(address)
        return self._cache[address]


class AnnaTcpClient(BaseAnnaClient):
    def __init__(self, elb_addr, ip, local=False, offset=0):
        context = zmq.Context.instance()
        self._routing, self._ids = f"tcp://{elb_addr}:{_ROUTING_PORT}", itertools.count()
        self.address_cache, self.pusher_cache = {}, _SocketCache(context)
        self.response_puller = context.socket(zmq.PULL)
        self.key_address_puller = context.socket(zmq.PULL)
        for puller in (self.response_puller, self.key_address_puller):
            puller.bind_to_random_port(f"tcp://{ip}")

    @property
    def response_address(self):
        return self.response_puller.last_endpoint.decode()

    def get(self, key):
        found = self._request(_GET, messages.KeyTuple(key=key))
        return {key: None if found.error else self._deserialize(found)}

    def put(self, key, lattice):
        value, kind = lattice.serialize()
        stored = messages.KeyTuple(key=key, lattice_type=kind, payload=value.SerializeToString())
        return {key: not self._request(_PUT, stored).error}

    def _get_worker_address(self, key, pick=True):
        if key not in self.address_cache:
            request = messages.KeyAddressRequest(keys=[key])
            routed = self._ask(
                self._routing, request, self.key_address_puller, messages.KeyAddressResponse
            )
            self.address_cache[key] = list(routed.addresses[0].ips)
        return random.choice(self.address_cache[key]) if pick else self.address_cache[key]

    def _request(self, kind, one):
        thread, request = self._get_worker_address(one.key), messages.KeyRequest(type=kind, tuples=[one])
        return self._ask(thread, request, self.response_puller, messages.KeyResponse).tuples[0]

    def _ask(self, endpoint, request, puller, response_class):
        request.response_address, request.request_id = puller.last_endpoint, str(next(self._ids))
        self.pusher_cache.get(endpoint).send(request.SerializeToString())
        while True:
            response = response_class.FromString(puller.recv())
            if response.response_id == request.request_id:
                return response

"""A gRPC client that knows nothing of the sidecar before it asks. It works as `grpcurl` does."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import grpc
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.empty_pb2 import Empty
from google.protobuf.message_factory import GetMessageClass
from google.protobuf.unknown_fields import UnknownFieldSet

if TYPE_CHECKING:
    from typing_extensions import Self

REFLECTION = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"
#: Numbers of the fields in the messages of the reflection service.
FILE_BY_NAME, FILE_WITH_SYMBOL, LIST_SERVICES = 3, 4, 7
FILES, SERVICES = 4, 6
DEADLINE_S = 10


class Grpc:
    """Calls methods by their names, with what the server's reflection says about them."""

    def __init__(self, address: str, credentials: Any = None, **metadata: str) -> None:
        secure = grpc.secure_channel
        self.channel = secure(address, credentials) if credentials else grpc.insecure_channel(address)
        self.metadata = tuple(metadata.items())
        self._files = DescriptorPool()
        self._known: set[str] = set()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.channel.close()

    def services(self) -> list[str]:
        """The names of all services."""
        # The reply is encoded like a set of files that have only names.
        return [service.name for service in self._ask(LIST_SERVICES, "", SERVICES).file]

    def call(self, service: str, method: str, /, **fields: Any) -> Any:
        """Call a method that returns one message."""
        path, request, reply = self._method(service, method, fields)
        send = self.channel.unary_unary(path, type(request).SerializeToString, reply.FromString)
        return send(request, timeout=DEADLINE_S, metadata=self.metadata)

    def stream(self, service: str, method: str, /, **fields: Any) -> Any:
        """Call a method that returns a stream."""
        path, request, reply = self._method(service, method, fields)
        send = self.channel.unary_stream(path, type(request).SerializeToString, reply.FromString)
        return send(request, metadata=self.metadata)

    def _method(self, service: str, method: str, fields: dict[str, Any]) -> tuple[str, Any, Any]:
        if service not in self._known:
            self._learn(FILE_WITH_SYMBOL, service)
            self._known.add(service)
        found = self._files.FindServiceByName(service).methods_by_name[method]
        request = GetMessageClass(found.input_type)(**fields)
        return f"/{service}/{method}", request, GetMessageClass(found.output_type)

    def _learn(self, kind: int, name: str) -> None:
        for file in self._ask(kind, name, FILES).file:
            for dependency in file.dependency:
                if dependency not in self._known:
                    self._known.add(dependency)
                    self._learn(FILE_BY_NAME, dependency)
            self._files.Add(file)

    def _ask(self, kind: int, name: str, answer: int) -> FileDescriptorSet:
        def request() -> Iterator[bytes]:
            yield bytes([kind << 3 | 2, len(name)]) + name.encode()

        replies = self.channel.stream_stream(REFLECTION)(request(), timeout=DEADLINE_S)
        fields: Any = UnknownFieldSet(Empty.FromString(next(iter(replies))))
        found = [field.data for field in fields if field.field_number == answer]
        assert found, f"the server does not know {name!r}"
        return FileDescriptorSet.FromString(found[0])

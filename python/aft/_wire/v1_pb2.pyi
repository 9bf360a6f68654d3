from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor
ISOLATION_READ_ATOMIC: Isolation
ISOLATION_SERIALIZABLE: Isolation
ISOLATION_UPDATE_ATOMIC: Isolation

class AbortRequest(_message.Message):
    __slots__ = ["attempt"]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    attempt: str
    def __init__(self, attempt: _Optional[str] = ...) -> None: ...

class Change(_message.Message):
    __slots__ = ["deletes", "expires_ms", "key", "ttl_ms", "value"]
    DELETES_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_MS_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    deletes: bool
    expires_ms: int
    key: str
    ttl_ms: int
    value: bytes
    def __init__(self, key: _Optional[str] = ..., value: _Optional[bytes] = ..., ttl_ms: _Optional[int] = ..., deletes: bool = ..., expires_ms: _Optional[int] = ...) -> None: ...

class CommitRequest(_message.Message):
    __slots__ = ["attempt", "isolation", "nodes"]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    ISOLATION_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    attempt: str
    isolation: Isolation
    nodes: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, attempt: _Optional[str] = ..., isolation: _Optional[_Union[Isolation, str]] = ..., nodes: _Optional[_Iterable[str]] = ...) -> None: ...

class CommitResponse(_message.Message):
    __slots__ = ["token"]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    token: str
    def __init__(self, token: _Optional[str] = ...) -> None: ...

class Entry(_message.Message):
    __slots__ = ["key", "timestamp_ns", "value"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMP_NS_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    key: str
    timestamp_ns: int
    value: bytes
    def __init__(self, key: _Optional[str] = ..., value: _Optional[bytes] = ..., timestamp_ns: _Optional[int] = ...) -> None: ...

class GetRequest(_message.Message):
    __slots__ = ["attempt", "keys"]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    attempt: str
    keys: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, attempt: _Optional[str] = ..., keys: _Optional[_Iterable[str]] = ...) -> None: ...

class GetResponse(_message.Message):
    __slots__ = ["entries"]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    entries: _containers.RepeatedCompositeFieldContainer[Entry]
    def __init__(self, entries: _Optional[_Iterable[_Union[Entry, _Mapping]]] = ...) -> None: ...

class LimitsRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class LimitsResponse(_message.Message):
    __slots__ = ["isolation", "isolation_detail", "keys_max", "message_bytes_max", "retry_window_ms", "scans", "value_bytes_max", "version"]
    ISOLATION_DETAIL_FIELD_NUMBER: _ClassVar[int]
    ISOLATION_FIELD_NUMBER: _ClassVar[int]
    KEYS_MAX_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    RETRY_WINDOW_MS_FIELD_NUMBER: _ClassVar[int]
    SCANS_FIELD_NUMBER: _ClassVar[int]
    VALUE_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    isolation: Isolation
    isolation_detail: str
    keys_max: int
    message_bytes_max: int
    retry_window_ms: int
    scans: bool
    value_bytes_max: int
    version: str
    def __init__(self, value_bytes_max: _Optional[int] = ..., message_bytes_max: _Optional[int] = ..., keys_max: _Optional[int] = ..., isolation: _Optional[_Union[Isolation, str]] = ..., scans: bool = ..., isolation_detail: _Optional[str] = ..., version: _Optional[str] = ..., retry_window_ms: _Optional[int] = ...) -> None: ...

class MigrateRequest(_message.Message):
    __slots__ = ["attempt", "node"]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    attempt: str
    node: str
    def __init__(self, attempt: _Optional[str] = ..., node: _Optional[str] = ...) -> None: ...

class MigrateResponse(_message.Message):
    __slots__ = ["attempt", "node"]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    attempt: str
    node: str
    def __init__(self, attempt: _Optional[str] = ..., node: _Optional[str] = ...) -> None: ...

class OutcomeRequest(_message.Message):
    __slots__ = ["id", "keep_open"]
    ID_FIELD_NUMBER: _ClassVar[int]
    KEEP_OPEN_FIELD_NUMBER: _ClassVar[int]
    id: str
    keep_open: bool
    def __init__(self, id: _Optional[str] = ..., keep_open: bool = ...) -> None: ...

class OutcomeResponse(_message.Message):
    __slots__ = ["committed", "token"]
    COMMITTED_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    committed: bool
    token: str
    def __init__(self, committed: bool = ..., token: _Optional[str] = ...) -> None: ...

class PutRequest(_message.Message):
    __slots__ = ["attempt", "changes"]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    attempt: str
    changes: _containers.RepeatedCompositeFieldContainer[Change]
    def __init__(self, attempt: _Optional[str] = ..., changes: _Optional[_Iterable[_Union[Change, _Mapping]]] = ...) -> None: ...

class PutResponse(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class ScanRequest(_message.Message):
    __slots__ = ["attempt", "limit", "prefix", "single_page", "start_after", "values"]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    SINGLE_PAGE_FIELD_NUMBER: _ClassVar[int]
    START_AFTER_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    attempt: str
    limit: int
    prefix: str
    single_page: bool
    start_after: str
    values: bool
    def __init__(self, attempt: _Optional[str] = ..., prefix: _Optional[str] = ..., start_after: _Optional[str] = ..., limit: _Optional[int] = ..., values: bool = ..., single_page: bool = ...) -> None: ...

class ScanResponse(_message.Message):
    __slots__ = ["entries", "next"]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    entries: _containers.RepeatedCompositeFieldContainer[Entry]
    next: str
    def __init__(self, entries: _Optional[_Iterable[_Union[Entry, _Mapping]]] = ..., next: _Optional[str] = ...) -> None: ...

class StartRequest(_message.Message):
    __slots__ = ["after", "id"]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    after: _containers.RepeatedScalarFieldContainer[str]
    id: str
    def __init__(self, id: _Optional[str] = ..., after: _Optional[_Iterable[str]] = ...) -> None: ...

class StartResponse(_message.Message):
    __slots__ = ["attempt", "id", "node"]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    attempt: str
    id: str
    node: str
    def __init__(self, attempt: _Optional[str] = ..., node: _Optional[str] = ..., id: _Optional[str] = ...) -> None: ...

class Isolation(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

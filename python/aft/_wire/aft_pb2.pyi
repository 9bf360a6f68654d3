from aft._wire import anna_pb2 as _anna_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

ABORTED: TransactionStatus
COMMITTED: TransactionStatus
COMMIT_STEP_COLLECT: CommitStep
COMMIT_STEP_FORWARD: CommitStep
COMMIT_STEP_OVER: CommitStep
COMMIT_STEP_PERSIST: CommitStep
COMMIT_STEP_STANDING: CommitStep
DESCRIPTOR: _descriptor.FileDescriptor
ISOLATION_READ_ATOMIC: Isolation
ISOLATION_SERIALIZABLE: Isolation
ISOLATION_UPDATE_ATOMIC: Isolation
LOG_STATE_COMMITTED: LogState
LOG_STATE_OPEN: LogState
LOG_STATE_PUBLISHED: LogState
LOG_STATE_VOID: LogState
RUNNING: TransactionStatus

class AftCommitRequest(_message.Message):
    __slots__ = ["addresses", "hops", "incarnation", "isolation", "named", "node", "number", "record", "responseAddress", "serializableIfWriting", "step", "visit"]
    ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    HOPS_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    ISOLATION_FIELD_NUMBER: _ClassVar[int]
    NAMED_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    RESPONSEADDRESS_FIELD_NUMBER: _ClassVar[int]
    SERIALIZABLEIFWRITING_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    VISIT_FIELD_NUMBER: _ClassVar[int]
    addresses: _containers.RepeatedScalarFieldContainer[str]
    hops: int
    incarnation: str
    isolation: Isolation
    named: bool
    node: str
    number: int
    record: TransactionRecord
    responseAddress: str
    serializableIfWriting: bool
    step: CommitStep
    visit: Visit
    def __init__(self, record: _Optional[_Union[TransactionRecord, _Mapping]] = ..., responseAddress: _Optional[str] = ..., step: _Optional[_Union[CommitStep, str]] = ..., number: _Optional[int] = ..., node: _Optional[str] = ..., incarnation: _Optional[str] = ..., visit: _Optional[_Union[Visit, _Mapping]] = ..., hops: _Optional[int] = ..., addresses: _Optional[_Iterable[str]] = ..., named: bool = ..., isolation: _Optional[_Union[Isolation, str]] = ..., serializableIfWriting: bool = ...) -> None: ...

class AftCommitResponse(_message.Message):
    __slots__ = ["error", "expiries", "number", "status", "step", "token", "values"]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    EXPIRIES_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    error: str
    expiries: _containers.RepeatedCompositeFieldContainer[Expiry]
    number: int
    status: TransactionStatus
    step: CommitStep
    token: CommitToken
    values: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, number: _Optional[int] = ..., error: _Optional[str] = ..., values: _Optional[_Iterable[bytes]] = ..., status: _Optional[_Union[TransactionStatus, str]] = ..., step: _Optional[_Union[CommitStep, str]] = ..., token: _Optional[_Union[CommitToken, _Mapping]] = ..., expiries: _Optional[_Iterable[_Union[Expiry, _Mapping]]] = ...) -> None: ...

class AftQuery(_message.Message):
    __slots__ = ["foreign", "incarnation", "key", "number", "puts", "responseAddress", "tid"]
    FOREIGN_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    PUTS_FIELD_NUMBER: _ClassVar[int]
    RESPONSEADDRESS_FIELD_NUMBER: _ClassVar[int]
    TID_FIELD_NUMBER: _ClassVar[int]
    foreign: bool
    incarnation: str
    key: str
    number: int
    puts: int
    responseAddress: str
    tid: str
    def __init__(self, key: _Optional[str] = ..., tid: _Optional[str] = ..., responseAddress: _Optional[str] = ..., number: _Optional[int] = ..., incarnation: _Optional[str] = ..., puts: _Optional[int] = ..., foreign: bool = ...) -> None: ...

class AftResponse(_message.Message):
    __slots__ = ["data", "expiry", "found", "key", "number", "pointer", "tid"]
    DATA_FIELD_NUMBER: _ClassVar[int]
    EXPIRY_FIELD_NUMBER: _ClassVar[int]
    FOUND_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    POINTER_FIELD_NUMBER: _ClassVar[int]
    TID_FIELD_NUMBER: _ClassVar[int]
    data: bytes
    expiry: Expiry
    found: bool
    key: str
    number: int
    pointer: str
    tid: str
    def __init__(self, key: _Optional[str] = ..., found: bool = ..., pointer: _Optional[str] = ..., data: _Optional[bytes] = ..., number: _Optional[int] = ..., tid: _Optional[str] = ..., expiry: _Optional[_Union[Expiry, _Mapping]] = ...) -> None: ...

class AnnouncedValue(_message.Message):
    __slots__ = ["position", "record", "value"]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    position: int
    record: int
    value: bytes
    def __init__(self, record: _Optional[int] = ..., position: _Optional[int] = ..., value: _Optional[bytes] = ...) -> None: ...

class ClaimedVersion(_message.Message):
    __slots__ = ["id", "timestamp"]
    ID_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMP_FIELD_NUMBER: _ClassVar[int]
    id: str
    timestamp: int
    def __init__(self, id: _Optional[str] = ..., timestamp: _Optional[int] = ...) -> None: ...

class CollectorState(_message.Message):
    __slots__ = ["behindSince", "leaseEnd", "outcomesDue", "outcomesPosition", "revisits", "sweptAt", "unseen"]
    BEHINDSINCE_FIELD_NUMBER: _ClassVar[int]
    LEASEEND_FIELD_NUMBER: _ClassVar[int]
    OUTCOMESDUE_FIELD_NUMBER: _ClassVar[int]
    OUTCOMESPOSITION_FIELD_NUMBER: _ClassVar[int]
    REVISITS_FIELD_NUMBER: _ClassVar[int]
    SWEPTAT_FIELD_NUMBER: _ClassVar[int]
    UNSEEN_FIELD_NUMBER: _ClassVar[int]
    behindSince: int
    leaseEnd: int
    outcomesDue: int
    outcomesPosition: bytes
    revisits: _containers.RepeatedCompositeFieldContainer[LogStretch]
    sweptAt: int
    unseen: LogStretch
    def __init__(self, leaseEnd: _Optional[int] = ..., unseen: _Optional[_Union[LogStretch, _Mapping]] = ..., revisits: _Optional[_Iterable[_Union[LogStretch, _Mapping]]] = ..., outcomesPosition: _Optional[bytes] = ..., outcomesDue: _Optional[int] = ..., behindSince: _Optional[int] = ..., sweptAt: _Optional[int] = ...) -> None: ...

class CommitRequest(_message.Message):
    __slots__ = ["addresses", "isolation", "responseAddress", "tid", "traceparent"]
    ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    ISOLATION_FIELD_NUMBER: _ClassVar[int]
    RESPONSEADDRESS_FIELD_NUMBER: _ClassVar[int]
    TID_FIELD_NUMBER: _ClassVar[int]
    TRACEPARENT_FIELD_NUMBER: _ClassVar[int]
    addresses: _containers.RepeatedScalarFieldContainer[str]
    isolation: Isolation
    responseAddress: str
    tid: str
    traceparent: str
    def __init__(self, tid: _Optional[str] = ..., responseAddress: _Optional[str] = ..., addresses: _Optional[_Iterable[str]] = ..., isolation: _Optional[_Union[Isolation, str]] = ..., traceparent: _Optional[str] = ...) -> None: ...

class CommitToken(_message.Message):
    __slots__ = ["id", "incarnation", "node", "number", "timestamp"]
    ID_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMP_FIELD_NUMBER: _ClassVar[int]
    id: str
    incarnation: str
    node: str
    number: int
    timestamp: int
    def __init__(self, id: _Optional[str] = ..., node: _Optional[str] = ..., incarnation: _Optional[str] = ..., number: _Optional[int] = ..., timestamp: _Optional[int] = ...) -> None: ...

class Expiry(_message.Message):
    __slots__ = ["atNs", "position"]
    ATNS_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    atNs: int
    position: int
    def __init__(self, position: _Optional[int] = ..., atNs: _Optional[int] = ...) -> None: ...

class Grave(_message.Message):
    __slots__ = ["committedNs", "copy", "id", "replica", "timestamp"]
    COMMITTEDNS_FIELD_NUMBER: _ClassVar[int]
    COPY_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    REPLICA_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMP_FIELD_NUMBER: _ClassVar[int]
    committedNs: int
    copy: str
    id: str
    replica: str
    timestamp: int
    def __init__(self, id: _Optional[str] = ..., timestamp: _Optional[int] = ..., committedNs: _Optional[int] = ..., replica: _Optional[str] = ..., copy: _Optional[str] = ...) -> None: ...

class GraveBucket(_message.Message):
    __slots__ = ["closed", "graves"]
    CLOSED_FIELD_NUMBER: _ClassVar[int]
    GRAVES_FIELD_NUMBER: _ClassVar[int]
    closed: bool
    graves: _containers.RepeatedCompositeFieldContainer[Grave]
    def __init__(self, graves: _Optional[_Iterable[_Union[Grave, _Mapping]]] = ..., closed: bool = ...) -> None: ...

class HeldWrite(_message.Message):
    __slots__ = ["depth", "expiresNs", "key", "put", "value", "visit"]
    DEPTH_FIELD_NUMBER: _ClassVar[int]
    EXPIRESNS_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    PUT_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    VISIT_FIELD_NUMBER: _ClassVar[int]
    depth: int
    expiresNs: int
    key: str
    put: int
    value: bytes
    visit: int
    def __init__(self, key: _Optional[str] = ..., visit: _Optional[int] = ..., depth: _Optional[int] = ..., put: _Optional[int] = ..., value: _Optional[bytes] = ..., expiresNs: _Optional[int] = ...) -> None: ...

class KeyClaims(_message.Message):
    __slots__ = ["claims", "floor", "latest"]
    CLAIMS_FIELD_NUMBER: _ClassVar[int]
    FLOOR_FIELD_NUMBER: _ClassVar[int]
    LATEST_FIELD_NUMBER: _ClassVar[int]
    claims: _containers.RepeatedCompositeFieldContainer[ClaimedVersion]
    floor: int
    latest: ClaimedVersion
    def __init__(self, latest: _Optional[_Union[ClaimedVersion, _Mapping]] = ..., floor: _Optional[int] = ..., claims: _Optional[_Iterable[_Union[ClaimedVersion, _Mapping]]] = ...) -> None: ...

class KeyValuePair(_message.Message):
    __slots__ = ["cowrittenKeys", "key", "mark", "tid", "timestamp", "value"]
    COWRITTENKEYS_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    MARK_FIELD_NUMBER: _ClassVar[int]
    TID_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMP_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    cowrittenKeys: _containers.RepeatedScalarFieldContainer[str]
    key: str
    mark: int
    tid: str
    timestamp: int
    value: bytes
    def __init__(self, key: _Optional[str] = ..., value: _Optional[bytes] = ..., cowrittenKeys: _Optional[_Iterable[str]] = ..., tid: _Optional[str] = ..., timestamp: _Optional[int] = ..., mark: _Optional[int] = ...) -> None: ...

class LoadReply(_message.Message):
    __slots__ = ["drained", "ending", "grpc", "http", "node", "number", "transactions", "unready"]
    DRAINED_FIELD_NUMBER: _ClassVar[int]
    ENDING_FIELD_NUMBER: _ClassVar[int]
    GRPC_FIELD_NUMBER: _ClassVar[int]
    HTTP_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    TRANSACTIONS_FIELD_NUMBER: _ClassVar[int]
    UNREADY_FIELD_NUMBER: _ClassVar[int]
    drained: bool
    ending: bool
    grpc: str
    http: str
    node: str
    number: int
    transactions: int
    unready: bool
    def __init__(self, node: _Optional[str] = ..., number: _Optional[int] = ..., transactions: _Optional[int] = ..., drained: bool = ..., ending: bool = ..., grpc: _Optional[str] = ..., http: _Optional[str] = ..., unready: bool = ...) -> None: ...

class LoadRequest(_message.Message):
    __slots__ = ["drain", "number", "responseAddress"]
    DRAIN_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    RESPONSEADDRESS_FIELD_NUMBER: _ClassVar[int]
    drain: bool
    number: int
    responseAddress: str
    def __init__(self, responseAddress: _Optional[str] = ..., number: _Optional[int] = ..., drain: bool = ...) -> None: ...

class LogBucket(_message.Message):
    __slots__ = ["closed", "entries"]
    CLOSED_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    closed: bool
    entries: _containers.RepeatedCompositeFieldContainer[LogEntry]
    def __init__(self, entries: _Optional[_Iterable[_Union[LogEntry, _Mapping]]] = ..., closed: bool = ...) -> None: ...

class LogEntry(_message.Message):
    __slots__ = ["id", "keys", "outcome", "record", "state", "timestamp"]
    ID_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMP_FIELD_NUMBER: _ClassVar[int]
    id: str
    keys: int
    outcome: bytes
    record: TransactionRecord
    state: LogState
    timestamp: int
    def __init__(self, state: _Optional[_Union[LogState, str]] = ..., id: _Optional[str] = ..., record: _Optional[_Union[TransactionRecord, _Mapping]] = ..., timestamp: _Optional[int] = ..., keys: _Optional[int] = ..., outcome: _Optional[bytes] = ...) -> None: ...

class LogSegment(_message.Message):
    __slots__ = ["low", "name", "records", "replaces", "settled", "void"]
    LOW_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    REPLACES_FIELD_NUMBER: _ClassVar[int]
    SETTLED_FIELD_NUMBER: _ClassVar[int]
    VOID_FIELD_NUMBER: _ClassVar[int]
    low: int
    name: str
    records: _containers.RepeatedCompositeFieldContainer[NumberedRecord]
    replaces: bool
    settled: bool
    void: bool
    def __init__(self, low: _Optional[int] = ..., settled: bool = ..., records: _Optional[_Iterable[_Union[NumberedRecord, _Mapping]]] = ..., replaces: bool = ..., name: _Optional[str] = ..., void: bool = ...) -> None: ...

class LogStretch(_message.Message):
    __slots__ = ["doneBefore", "due", "first", "last", "position"]
    DONEBEFORE_FIELD_NUMBER: _ClassVar[int]
    DUE_FIELD_NUMBER: _ClassVar[int]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    doneBefore: int
    due: int
    first: int
    last: int
    position: bytes
    def __init__(self, position: _Optional[bytes] = ..., doneBefore: _Optional[int] = ..., first: _Optional[int] = ..., last: _Optional[int] = ..., due: _Optional[int] = ...) -> None: ...

class MetadataRequest(_message.Message):
    __slots__ = ["address", "responseAddress", "tid", "traceparent"]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    RESPONSEADDRESS_FIELD_NUMBER: _ClassVar[int]
    TID_FIELD_NUMBER: _ClassVar[int]
    TRACEPARENT_FIELD_NUMBER: _ClassVar[int]
    address: str
    responseAddress: str
    tid: str
    traceparent: str
    def __init__(self, tid: _Optional[str] = ..., responseAddress: _Optional[str] = ..., address: _Optional[str] = ..., traceparent: _Optional[str] = ...) -> None: ...

class NodeLogs(_message.Message):
    __slots__ = ["ended", "firsts", "gone", "with_tombstones"]
    class FirstsEntry(_message.Message):
        __slots__ = ["key", "value"]
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    ENDED_FIELD_NUMBER: _ClassVar[int]
    FIRSTS_FIELD_NUMBER: _ClassVar[int]
    GONE_FIELD_NUMBER: _ClassVar[int]
    WITH_TOMBSTONES_FIELD_NUMBER: _ClassVar[int]
    ended: _containers.RepeatedScalarFieldContainer[str]
    firsts: _containers.ScalarMap[str, int]
    gone: _containers.RepeatedScalarFieldContainer[str]
    with_tombstones: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, gone: _Optional[_Iterable[str]] = ..., ended: _Optional[_Iterable[str]] = ..., firsts: _Optional[_Mapping[str, int]] = ..., with_tombstones: _Optional[_Iterable[str]] = ...) -> None: ...

class NumberedRecord(_message.Message):
    __slots__ = ["apart", "number", "record"]
    APART_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    apart: bool
    number: int
    record: TransactionRecord
    def __init__(self, number: _Optional[int] = ..., record: _Optional[_Union[TransactionRecord, _Mapping]] = ..., apart: bool = ...) -> None: ...

class PackedValue(_message.Message):
    __slots__ = ["apart", "more", "position", "value"]
    APART_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    apart: bool
    more: int
    position: int
    value: bytes
    def __init__(self, position: _Optional[int] = ..., value: _Optional[bytes] = ..., apart: bool = ..., more: _Optional[int] = ...) -> None: ...

class Precedence(_message.Message):
    __slots__ = ["attempt", "keys", "lastsMs", "node", "ranges", "sinceNs"]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    LASTSMS_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    RANGES_FIELD_NUMBER: _ClassVar[int]
    SINCENS_FIELD_NUMBER: _ClassVar[int]
    attempt: str
    keys: _containers.RepeatedScalarFieldContainer[str]
    lastsMs: int
    node: str
    ranges: _containers.RepeatedCompositeFieldContainer[ScannedRange]
    sinceNs: int
    def __init__(self, node: _Optional[str] = ..., attempt: _Optional[str] = ..., sinceNs: _Optional[int] = ..., lastsMs: _Optional[int] = ..., keys: _Optional[_Iterable[str]] = ..., ranges: _Optional[_Iterable[_Union[ScannedRange, _Mapping]]] = ...) -> None: ...

class ReadVersion(_message.Message):
    __slots__ = ["commit", "foreignHash", "foreignTimestamp", "key", "namedKeys", "namedTimestamp", "namedWriter"]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    FOREIGNHASH_FIELD_NUMBER: _ClassVar[int]
    FOREIGNTIMESTAMP_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    NAMEDKEYS_FIELD_NUMBER: _ClassVar[int]
    NAMEDTIMESTAMP_FIELD_NUMBER: _ClassVar[int]
    NAMEDWRITER_FIELD_NUMBER: _ClassVar[int]
    commit: int
    foreignHash: int
    foreignTimestamp: int
    key: str
    namedKeys: int
    namedTimestamp: int
    namedWriter: str
    def __init__(self, key: _Optional[str] = ..., commit: _Optional[int] = ..., foreignTimestamp: _Optional[int] = ..., foreignHash: _Optional[int] = ..., namedTimestamp: _Optional[int] = ..., namedWriter: _Optional[str] = ..., namedKeys: _Optional[int] = ...) -> None: ...

class Ring(_message.Message):
    __slots__ = ["size", "start"]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    size: int
    start: int
    def __init__(self, start: _Optional[int] = ..., size: _Optional[int] = ...) -> None: ...

class Rings(_message.Message):
    __slots__ = ["rings"]
    RINGS_FIELD_NUMBER: _ClassVar[int]
    rings: _containers.RepeatedCompositeFieldContainer[Ring]
    def __init__(self, rings: _Optional[_Iterable[_Union[Ring, _Mapping]]] = ...) -> None: ...

class ScanRequest(_message.Message):
    __slots__ = ["branch", "limit", "prefix", "startAfter", "tid", "traceparent", "values"]
    BRANCH_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    STARTAFTER_FIELD_NUMBER: _ClassVar[int]
    TID_FIELD_NUMBER: _ClassVar[int]
    TRACEPARENT_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    branch: int
    limit: int
    prefix: str
    startAfter: str
    tid: str
    traceparent: str
    values: bool
    def __init__(self, tid: _Optional[str] = ..., prefix: _Optional[str] = ..., startAfter: _Optional[str] = ..., limit: _Optional[int] = ..., values: bool = ..., traceparent: _Optional[str] = ..., branch: _Optional[int] = ...) -> None: ...

class ScanResponse(_message.Message):
    __slots__ = ["detail", "error", "keys", "next"]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    detail: str
    error: _anna_pb2.AnnaError
    keys: _containers.RepeatedCompositeFieldContainer[ScannedKey]
    next: str
    def __init__(self, keys: _Optional[_Iterable[_Union[ScannedKey, _Mapping]]] = ..., next: _Optional[str] = ..., error: _Optional[_Union[_anna_pb2.AnnaError, str]] = ..., detail: _Optional[str] = ...) -> None: ...

class ScannedKey(_message.Message):
    __slots__ = ["key", "value"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    key: str
    value: bytes
    def __init__(self, key: _Optional[str] = ..., value: _Optional[bytes] = ...) -> None: ...

class ScannedRange(_message.Message):
    __slots__ = ["prefix", "startAfter", "upTo"]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    STARTAFTER_FIELD_NUMBER: _ClassVar[int]
    UPTO_FIELD_NUMBER: _ClassVar[int]
    prefix: str
    startAfter: str
    upTo: str
    def __init__(self, prefix: _Optional[str] = ..., startAfter: _Optional[str] = ..., upTo: _Optional[str] = ...) -> None: ...

class ShownCommit(_message.Message):
    __slots__ = ["record", "token"]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    record: TransactionRecord
    token: CommitToken
    def __init__(self, token: _Optional[_Union[CommitToken, _Mapping]] = ..., record: _Optional[_Union[TransactionRecord, _Mapping]] = ...) -> None: ...

class StoredHead(_message.Message):
    __slots__ = ["id", "key", "record", "timestamp"]
    ID_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMP_FIELD_NUMBER: _ClassVar[int]
    id: str
    key: str
    record: TransactionRecord
    timestamp: int
    def __init__(self, key: _Optional[str] = ..., id: _Optional[str] = ..., timestamp: _Optional[int] = ..., record: _Optional[_Union[TransactionRecord, _Mapping]] = ...) -> None: ...

class StoredOutcome(_message.Message):
    __slots__ = ["gone", "log", "number", "parts", "record", "values"]
    GONE_FIELD_NUMBER: _ClassVar[int]
    LOG_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    PARTS_FIELD_NUMBER: _ClassVar[int]
    RECORD_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    gone: _containers.RepeatedScalarFieldContainer[int]
    log: str
    number: int
    parts: int
    record: TransactionRecord
    values: _containers.RepeatedCompositeFieldContainer[PackedValue]
    def __init__(self, record: _Optional[_Union[TransactionRecord, _Mapping]] = ..., values: _Optional[_Iterable[_Union[PackedValue, _Mapping]]] = ..., log: _Optional[str] = ..., number: _Optional[int] = ..., parts: _Optional[int] = ..., gone: _Optional[_Iterable[int]] = ...) -> None: ...

class TransactionIdList(_message.Message):
    __slots__ = ["ids"]
    IDS_FIELD_NUMBER: _ClassVar[int]
    ids: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, ids: _Optional[_Iterable[str]] = ...) -> None: ...

class TransactionList(_message.Message):
    __slots__ = ["first", "found", "grace", "graced", "incarnation", "last", "load", "origin", "precedence", "protocol", "records", "resend", "takesTokens", "values", "wallNs"]
    FIRST_FIELD_NUMBER: _ClassVar[int]
    FOUND_FIELD_NUMBER: _ClassVar[int]
    GRACED_FIELD_NUMBER: _ClassVar[int]
    GRACE_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    LOAD_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    PRECEDENCE_FIELD_NUMBER: _ClassVar[int]
    PROTOCOL_FIELD_NUMBER: _ClassVar[int]
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    RESEND_FIELD_NUMBER: _ClassVar[int]
    TAKESTOKENS_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    WALLNS_FIELD_NUMBER: _ClassVar[int]
    first: int
    found: bool
    grace: int
    graced: int
    incarnation: str
    last: int
    load: LoadRequest
    origin: str
    precedence: Precedence
    protocol: int
    records: _containers.RepeatedCompositeFieldContainer[TransactionRecord]
    resend: bool
    takesTokens: bool
    values: _containers.RepeatedCompositeFieldContainer[AnnouncedValue]
    wallNs: int
    def __init__(self, records: _Optional[_Iterable[_Union[TransactionRecord, _Mapping]]] = ..., origin: _Optional[str] = ..., incarnation: _Optional[str] = ..., first: _Optional[int] = ..., last: _Optional[int] = ..., resend: bool = ..., grace: _Optional[int] = ..., graced: _Optional[int] = ..., wallNs: _Optional[int] = ..., found: bool = ..., protocol: _Optional[int] = ..., load: _Optional[_Union[LoadRequest, _Mapping]] = ..., precedence: _Optional[_Union[Precedence, _Mapping]] = ..., values: _Optional[_Iterable[_Union[AnnouncedValue, _Mapping]]] = ..., takesTokens: bool = ...) -> None: ...

class TransactionRecord(_message.Message):
    __slots__ = ["ageUs", "appeared", "asOfNs", "askedIsolation", "commits", "copiesForeign", "depth", "error", "expiries", "firstSay", "fresh", "guarded", "hasCommitted", "held", "id", "incarnation", "isolation", "lostUpdate", "missing", "namesLevel", "number", "ownReads", "readSet", "reads", "readsFresh", "rememberMs", "replicaId", "scanned", "shown", "status", "storedNs", "timestamp", "visited", "writeSet"]
    class ReadSetEntry(_message.Message):
        __slots__ = ["key", "value"]
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    AGEUS_FIELD_NUMBER: _ClassVar[int]
    APPEARED_FIELD_NUMBER: _ClassVar[int]
    ASKEDISOLATION_FIELD_NUMBER: _ClassVar[int]
    ASOFNS_FIELD_NUMBER: _ClassVar[int]
    COMMITS_FIELD_NUMBER: _ClassVar[int]
    COPIESFOREIGN_FIELD_NUMBER: _ClassVar[int]
    DEPTH_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    EXPIRIES_FIELD_NUMBER: _ClassVar[int]
    FIRSTSAY_FIELD_NUMBER: _ClassVar[int]
    FRESH_FIELD_NUMBER: _ClassVar[int]
    GUARDED_FIELD_NUMBER: _ClassVar[int]
    HASCOMMITTED_FIELD_NUMBER: _ClassVar[int]
    HELD_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    ISOLATION_FIELD_NUMBER: _ClassVar[int]
    LOSTUPDATE_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    NAMESLEVEL_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    OWNREADS_FIELD_NUMBER: _ClassVar[int]
    READSET_FIELD_NUMBER: _ClassVar[int]
    READSFRESH_FIELD_NUMBER: _ClassVar[int]
    READS_FIELD_NUMBER: _ClassVar[int]
    REMEMBERMS_FIELD_NUMBER: _ClassVar[int]
    REPLICAID_FIELD_NUMBER: _ClassVar[int]
    SCANNED_FIELD_NUMBER: _ClassVar[int]
    SHOWN_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    STOREDNS_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMP_FIELD_NUMBER: _ClassVar[int]
    VISITED_FIELD_NUMBER: _ClassVar[int]
    WRITESET_FIELD_NUMBER: _ClassVar[int]
    ageUs: int
    appeared: _containers.RepeatedScalarFieldContainer[str]
    asOfNs: int
    askedIsolation: int
    commits: _containers.RepeatedCompositeFieldContainer[TransactionRecord]
    copiesForeign: bool
    depth: int
    error: str
    expiries: _containers.RepeatedCompositeFieldContainer[Expiry]
    firstSay: bool
    fresh: _containers.RepeatedScalarFieldContainer[int]
    guarded: _containers.RepeatedScalarFieldContainer[str]
    hasCommitted: bool
    held: _containers.RepeatedCompositeFieldContainer[HeldWrite]
    id: str
    incarnation: str
    isolation: int
    lostUpdate: str
    missing: _containers.RepeatedScalarFieldContainer[str]
    namesLevel: bool
    number: int
    ownReads: _containers.RepeatedScalarFieldContainer[str]
    readSet: _containers.ScalarMap[str, str]
    reads: _containers.RepeatedCompositeFieldContainer[ReadVersion]
    readsFresh: bool
    rememberMs: int
    replicaId: str
    scanned: _containers.RepeatedCompositeFieldContainer[ScannedRange]
    shown: _containers.RepeatedCompositeFieldContainer[ShownCommit]
    status: TransactionStatus
    storedNs: int
    timestamp: int
    visited: _containers.RepeatedCompositeFieldContainer[Visit]
    writeSet: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, id: _Optional[str] = ..., timestamp: _Optional[int] = ..., status: _Optional[_Union[TransactionStatus, str]] = ..., replicaId: _Optional[str] = ..., writeSet: _Optional[_Iterable[str]] = ..., readSet: _Optional[_Mapping[str, str]] = ..., fresh: _Optional[_Iterable[int]] = ..., error: _Optional[str] = ..., incarnation: _Optional[str] = ..., reads: _Optional[_Iterable[_Union[ReadVersion, _Mapping]]] = ..., commits: _Optional[_Iterable[_Union[TransactionRecord, _Mapping]]] = ..., missing: _Optional[_Iterable[str]] = ..., held: _Optional[_Iterable[_Union[HeldWrite, _Mapping]]] = ..., visited: _Optional[_Iterable[_Union[Visit, _Mapping]]] = ..., depth: _Optional[int] = ..., number: _Optional[int] = ..., firstSay: bool = ..., ageUs: _Optional[int] = ..., shown: _Optional[_Iterable[_Union[ShownCommit, _Mapping]]] = ..., storedNs: _Optional[int] = ..., expiries: _Optional[_Iterable[_Union[Expiry, _Mapping]]] = ..., scanned: _Optional[_Iterable[_Union[ScannedRange, _Mapping]]] = ..., asOfNs: _Optional[int] = ..., appeared: _Optional[_Iterable[str]] = ..., ownReads: _Optional[_Iterable[str]] = ..., lostUpdate: _Optional[str] = ..., isolation: _Optional[int] = ..., readsFresh: bool = ..., hasCommitted: bool = ..., rememberMs: _Optional[int] = ..., guarded: _Optional[_Iterable[str]] = ..., askedIsolation: _Optional[int] = ..., copiesForeign: bool = ..., namesLevel: bool = ...) -> None: ...

class TransactionTag(_message.Message):
    __slots__ = ["address", "detail", "error", "id", "status", "token"]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    address: str
    detail: str
    error: _anna_pb2.AnnaError
    id: str
    status: TransactionStatus
    token: bytes
    def __init__(self, id: _Optional[str] = ..., status: _Optional[_Union[TransactionStatus, str]] = ..., address: _Optional[str] = ..., error: _Optional[_Union[_anna_pb2.AnnaError, str]] = ..., detail: _Optional[str] = ..., token: _Optional[bytes] = ...) -> None: ...

class Visit(_message.Message):
    __slots__ = ["incarnation", "node", "puts", "steps"]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    PUTS_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    incarnation: str
    node: str
    puts: int
    steps: int
    def __init__(self, node: _Optional[str] = ..., incarnation: _Optional[str] = ..., steps: _Optional[int] = ..., puts: _Optional[int] = ...) -> None: ...

class TransactionStatus(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class Isolation(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class LogState(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class CommitStep(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Iterable as _Iterable, Mapping as _Mapping, Optional as _Optional, Union as _Union

ACTION_DROP: Action
ACTION_PAUSE: Action
ACTION_PURGE: Action
ACTION_RESUME: Action
ACTION_UNSPECIFIED: Action
DESCRIPTOR: _descriptor.FileDescriptor
ISOLATION_READ_ATOMIC: Isolation
ISOLATION_SERIALIZABLE: Isolation
ISOLATION_UPDATE_ATOMIC: Isolation
RESULT_FORMAT_BYTES: ResultFormat
RESULT_FORMAT_GONE: ResultFormat
RESULT_FORMAT_JSON: ResultFormat
RESULT_FORMAT_NONE: ResultFormat
RESULT_FORMAT_NOT_STORED: ResultFormat
RESULT_FORMAT_PENDING: ResultFormat
RESULT_FORMAT_PICKLE: ResultFormat
RESULT_FORMAT_TAGGED_JSON: ResultFormat
STATE_ABORTED: State
STATE_COMMITTED: State
STATE_NONE: State
STATE_RUNNING: State
STATE_UNKNOWN: State

class AbortRequest(_message.Message):
    __slots__ = ["attempt"]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    attempt: str
    def __init__(self, attempt: _Optional[str] = ...) -> None: ...

class Accumulate(_message.Message):
    __slots__ = ["amount", "at_least", "at_most", "expires_ms", "keep_ttl", "key", "ttl_ms"]
    AMOUNT_FIELD_NUMBER: _ClassVar[int]
    AT_LEAST_FIELD_NUMBER: _ClassVar[int]
    AT_MOST_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_MS_FIELD_NUMBER: _ClassVar[int]
    KEEP_TTL_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    amount: str
    at_least: str
    at_most: str
    expires_ms: int
    keep_ttl: bool
    key: str
    ttl_ms: int
    def __init__(self, key: _Optional[str] = ..., amount: _Optional[str] = ..., ttl_ms: _Optional[int] = ..., expires_ms: _Optional[int] = ..., keep_ttl: bool = ..., at_least: _Optional[str] = ..., at_most: _Optional[str] = ...) -> None: ...

class Ack(_message.Message):
    __slots__ = ["group", "receipt", "topic"]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    group: str
    receipt: str
    topic: str
    def __init__(self, topic: _Optional[str] = ..., group: _Optional[str] = ..., receipt: _Optional[str] = ...) -> None: ...

class Acquire(_message.Message):
    __slots__ = ["holder", "name", "token", "ttl_ms", "wait_ms"]
    HOLDER_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    holder: str
    name: str
    token: int
    ttl_ms: int
    wait_ms: int
    def __init__(self, name: _Optional[str] = ..., holder: _Optional[str] = ..., ttl_ms: _Optional[int] = ..., wait_ms: _Optional[int] = ..., token: _Optional[int] = ...) -> None: ...

class Add(_message.Message):
    __slots__ = ["amount", "expires_ms", "keep_ttl", "key", "ttl_ms"]
    AMOUNT_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_MS_FIELD_NUMBER: _ClassVar[int]
    KEEP_TTL_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    amount: str
    expires_ms: int
    keep_ttl: bool
    key: str
    ttl_ms: int
    def __init__(self, key: _Optional[str] = ..., amount: _Optional[str] = ..., ttl_ms: _Optional[int] = ..., expires_ms: _Optional[int] = ..., keep_ttl: bool = ...) -> None: ...

class Begin(_message.Message):
    __slots__ = ["wait_ms"]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    wait_ms: int
    def __init__(self, wait_ms: _Optional[int] = ...) -> None: ...

class Cancel(_message.Message):
    __slots__ = ["message_id", "topic"]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    message_id: str
    topic: str
    def __init__(self, topic: _Optional[str] = ..., message_id: _Optional[str] = ...) -> None: ...

class Change(_message.Message):
    __slots__ = ["content_type", "deletes", "expires_ms", "keep_ttl", "key", "ttl_ms", "value"]
    CONTENT_TYPE_FIELD_NUMBER: _ClassVar[int]
    DELETES_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_MS_FIELD_NUMBER: _ClassVar[int]
    KEEP_TTL_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    TTL_MS_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    content_type: str
    deletes: bool
    expires_ms: int
    keep_ttl: bool
    key: str
    ttl_ms: int
    value: bytes
    def __init__(self, key: _Optional[str] = ..., value: _Optional[bytes] = ..., ttl_ms: _Optional[int] = ..., deletes: bool = ..., expires_ms: _Optional[int] = ..., keep_ttl: bool = ..., content_type: _Optional[str] = ...) -> None: ...

class Check(_message.Message):
    __slots__ = ["key", "none_of", "one_of"]
    KEY_FIELD_NUMBER: _ClassVar[int]
    NONE_OF_FIELD_NUMBER: _ClassVar[int]
    ONE_OF_FIELD_NUMBER: _ClassVar[int]
    key: str
    none_of: Versions
    one_of: Versions
    def __init__(self, key: _Optional[str] = ..., one_of: _Optional[_Union[Versions, _Mapping]] = ..., none_of: _Optional[_Union[Versions, _Mapping]] = ...) -> None: ...

class Commit(_message.Message):
    __slots__ = ["is_repeated", "nodes", "result", "tokens"]
    IS_REPEATED_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    RESULT_FIELD_NUMBER: _ClassVar[int]
    TOKENS_FIELD_NUMBER: _ClassVar[int]
    is_repeated: bool
    nodes: _containers.RepeatedScalarFieldContainer[str]
    result: StoredResult
    tokens: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, result: _Optional[_Union[StoredResult, _Mapping]] = ..., nodes: _Optional[_Iterable[str]] = ..., is_repeated: bool = ..., tokens: _Optional[_Iterable[str]] = ...) -> None: ...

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

class Consume(_message.Message):
    __slots__ = ["closes", "consumer", "counts_overdue", "delay_ms", "ends_with_connection", "error", "failed", "group", "handled", "held_max", "holding", "host", "is_worker", "job_timeout_ms", "lease_ms", "limit", "renews_while_running", "returned", "runs_alone", "skips_timeout_pause", "topic", "wait_ms"]
    CLOSES_FIELD_NUMBER: _ClassVar[int]
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    COUNTS_OVERDUE_FIELD_NUMBER: _ClassVar[int]
    DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    ENDS_WITH_CONNECTION_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    FAILED_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    HANDLED_FIELD_NUMBER: _ClassVar[int]
    HELD_MAX_FIELD_NUMBER: _ClassVar[int]
    HOLDING_FIELD_NUMBER: _ClassVar[int]
    HOST_FIELD_NUMBER: _ClassVar[int]
    IS_WORKER_FIELD_NUMBER: _ClassVar[int]
    JOB_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    LEASE_MS_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    RENEWS_WHILE_RUNNING_FIELD_NUMBER: _ClassVar[int]
    RETURNED_FIELD_NUMBER: _ClassVar[int]
    RUNS_ALONE_FIELD_NUMBER: _ClassVar[int]
    SKIPS_TIMEOUT_PAUSE_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    closes: bool
    consumer: str
    counts_overdue: bool
    delay_ms: int
    ends_with_connection: bool
    error: str
    failed: _containers.RepeatedScalarFieldContainer[str]
    group: str
    handled: _containers.RepeatedScalarFieldContainer[str]
    held_max: int
    holding: _containers.RepeatedScalarFieldContainer[str]
    host: str
    is_worker: bool
    job_timeout_ms: int
    lease_ms: int
    limit: int
    renews_while_running: bool
    returned: _containers.RepeatedScalarFieldContainer[str]
    runs_alone: bool
    skips_timeout_pause: bool
    topic: str
    wait_ms: int
    def __init__(self, topic: _Optional[str] = ..., group: _Optional[str] = ..., consumer: _Optional[str] = ..., limit: _Optional[int] = ..., wait_ms: _Optional[int] = ..., lease_ms: _Optional[int] = ..., handled: _Optional[_Iterable[str]] = ..., failed: _Optional[_Iterable[str]] = ..., returned: _Optional[_Iterable[str]] = ..., holding: _Optional[_Iterable[str]] = ..., closes: bool = ..., ends_with_connection: bool = ..., held_max: _Optional[int] = ..., job_timeout_ms: _Optional[int] = ..., delay_ms: _Optional[int] = ..., error: _Optional[str] = ..., host: _Optional[str] = ..., counts_overdue: bool = ..., renews_while_running: bool = ..., is_worker: bool = ..., runs_alone: bool = ..., skips_timeout_pause: bool = ...) -> None: ...

class Culprit(_message.Message):
    __slots__ = ["call", "name"]
    CALL_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    call: int
    name: str
    def __init__(self, name: _Optional[str] = ..., call: _Optional[int] = ...) -> None: ...

class Declare(_message.Message):
    __slots__ = ["dead_letter_topic", "deliveries_max", "group", "limit", "pause_max_ms", "pause_ms", "removes", "shared", "topic"]
    DEAD_LETTER_TOPIC_FIELD_NUMBER: _ClassVar[int]
    DELIVERIES_MAX_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    PAUSE_MAX_MS_FIELD_NUMBER: _ClassVar[int]
    PAUSE_MS_FIELD_NUMBER: _ClassVar[int]
    REMOVES_FIELD_NUMBER: _ClassVar[int]
    SHARED_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    dead_letter_topic: str
    deliveries_max: int
    group: str
    limit: int
    pause_max_ms: int
    pause_ms: int
    removes: bool
    shared: bool
    topic: str
    def __init__(self, topic: _Optional[str] = ..., group: _Optional[str] = ..., deliveries_max: _Optional[int] = ..., dead_letter_topic: _Optional[str] = ..., removes: bool = ..., shared: bool = ..., pause_ms: _Optional[int] = ..., pause_max_ms: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class Detail(_message.Message):
    __slots__ = ["type_url", "value"]
    TYPE_URL_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    type_url: str
    value: bytes
    def __init__(self, type_url: _Optional[str] = ..., value: _Optional[bytes] = ...) -> None: ...

class Emit(_message.Message):
    __slots__ = ["at_ms", "delay_ms", "key", "payload", "topic"]
    AT_MS_FIELD_NUMBER: _ClassVar[int]
    DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    at_ms: int
    delay_ms: int
    key: str
    payload: bytes
    topic: str
    def __init__(self, topic: _Optional[str] = ..., payload: _Optional[bytes] = ..., key: _Optional[str] = ..., delay_ms: _Optional[int] = ..., at_ms: _Optional[int] = ...) -> None: ...

class Entry(_message.Message):
    __slots__ = ["content_type", "expires_ms", "key", "lattice", "timestamp_ns", "value"]
    CONTENT_TYPE_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_MS_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    LATTICE_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMP_NS_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    content_type: str
    expires_ms: int
    key: str
    lattice: int
    timestamp_ns: int
    value: bytes
    def __init__(self, key: _Optional[str] = ..., value: _Optional[bytes] = ..., timestamp_ns: _Optional[int] = ..., expires_ms: _Optional[int] = ..., content_type: _Optional[str] = ..., lattice: _Optional[int] = ...) -> None: ...

class ErrorInfo(_message.Message):
    __slots__ = ["domain", "metadata", "reason"]
    class MetadataEntry(_message.Message):
        __slots__ = ["key", "value"]
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    DOMAIN_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    domain: str
    metadata: _containers.ScalarMap[str, str]
    reason: str
    def __init__(self, reason: _Optional[str] = ..., domain: _Optional[str] = ..., metadata: _Optional[_Mapping[str, str]] = ...) -> None: ...

class Failure(_message.Message):
    __slots__ = ["code", "culprit", "detail", "key", "node", "reason", "retry"]
    CODE_FIELD_NUMBER: _ClassVar[int]
    CULPRIT_FIELD_NUMBER: _ClassVar[int]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    RETRY_FIELD_NUMBER: _ClassVar[int]
    code: str
    culprit: Culprit
    detail: str
    key: str
    node: str
    reason: str
    retry: Retry
    def __init__(self, code: _Optional[str] = ..., reason: _Optional[str] = ..., detail: _Optional[str] = ..., key: _Optional[str] = ..., node: _Optional[str] = ..., retry: _Optional[_Union[Retry, _Mapping]] = ..., culprit: _Optional[_Union[Culprit, _Mapping]] = ...) -> None: ...

class Fence(_message.Message):
    __slots__ = ["name", "token"]
    NAME_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    name: str
    token: int
    def __init__(self, name: _Optional[str] = ..., token: _Optional[int] = ...) -> None: ...

class Function(_message.Message):
    __slots__ = ["call", "has_siblings", "name"]
    CALL_FIELD_NUMBER: _ClassVar[int]
    HAS_SIBLINGS_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    call: int
    has_siblings: bool
    name: str
    def __init__(self, name: _Optional[str] = ..., call: _Optional[int] = ..., has_siblings: bool = ...) -> None: ...

class Get(_message.Message):
    __slots__ = ["content_types", "keys", "known_versions", "sets"]
    CONTENT_TYPES_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    KNOWN_VERSIONS_FIELD_NUMBER: _ClassVar[int]
    SETS_FIELD_NUMBER: _ClassVar[int]
    content_types: bool
    keys: _containers.RepeatedScalarFieldContainer[str]
    known_versions: _containers.RepeatedScalarFieldContainer[int]
    sets: bool
    def __init__(self, keys: _Optional[_Iterable[str]] = ..., content_types: bool = ..., known_versions: _Optional[_Iterable[int]] = ..., sets: bool = ...) -> None: ...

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

class GroupDetails(_message.Message):
    __slots__ = ["overdue"]
    OVERDUE_FIELD_NUMBER: _ClassVar[int]
    overdue: int
    def __init__(self, overdue: _Optional[int] = ...) -> None: ...

class GroupStatus(_message.Message):
    __slots__ = ["backlog", "dead_letter_topic", "dead_letters", "delayed", "deliveries_max", "group", "held", "is_declared", "is_partial", "is_paused", "limit", "oldest_age_ms", "pause_max_ms", "pause_ms", "shared", "topic"]
    BACKLOG_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTER_TOPIC_FIELD_NUMBER: _ClassVar[int]
    DELAYED_FIELD_NUMBER: _ClassVar[int]
    DELIVERIES_MAX_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    HELD_FIELD_NUMBER: _ClassVar[int]
    IS_DECLARED_FIELD_NUMBER: _ClassVar[int]
    IS_PARTIAL_FIELD_NUMBER: _ClassVar[int]
    IS_PAUSED_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    OLDEST_AGE_MS_FIELD_NUMBER: _ClassVar[int]
    PAUSE_MAX_MS_FIELD_NUMBER: _ClassVar[int]
    PAUSE_MS_FIELD_NUMBER: _ClassVar[int]
    SHARED_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    backlog: int
    dead_letter_topic: str
    dead_letters: int
    delayed: int
    deliveries_max: int
    group: str
    held: int
    is_declared: bool
    is_partial: bool
    is_paused: bool
    limit: int
    oldest_age_ms: int
    pause_max_ms: int
    pause_ms: int
    shared: bool
    topic: str
    def __init__(self, topic: _Optional[str] = ..., group: _Optional[str] = ..., backlog: _Optional[int] = ..., oldest_age_ms: _Optional[int] = ..., dead_letters: _Optional[int] = ..., delayed: _Optional[int] = ..., held: _Optional[int] = ..., is_partial: bool = ..., is_declared: bool = ..., shared: bool = ..., deliveries_max: _Optional[int] = ..., dead_letter_topic: _Optional[str] = ..., pause_ms: _Optional[int] = ..., pause_max_ms: _Optional[int] = ..., limit: _Optional[int] = ..., is_paused: bool = ...) -> None: ...

class Groups(_message.Message):
    __slots__ = ["start_after", "topic", "without_group"]
    START_AFTER_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    WITHOUT_GROUP_FIELD_NUMBER: _ClassVar[int]
    start_after: str
    topic: str
    without_group: bool
    def __init__(self, topic: _Optional[str] = ..., start_after: _Optional[str] = ..., without_group: bool = ...) -> None: ...

class Lease(_message.Message):
    __slots__ = ["renew_ms", "token", "valid_ms"]
    RENEW_MS_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    VALID_MS_FIELD_NUMBER: _ClassVar[int]
    renew_ms: int
    token: int
    valid_ms: int
    def __init__(self, token: _Optional[int] = ..., valid_ms: _Optional[int] = ..., renew_ms: _Optional[int] = ...) -> None: ...

class LimitsRequest(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class LimitsResponse(_message.Message):
    __slots__ = ["features", "idle_ms", "isolation", "isolation_detail", "keys_max", "message_bytes_max", "reads_newest", "result_bytes_max", "retry_window_ms", "scans", "transaction_bytes_max", "transaction_keys_max", "unready", "value_bytes_max", "version"]
    FEATURES_FIELD_NUMBER: _ClassVar[int]
    IDLE_MS_FIELD_NUMBER: _ClassVar[int]
    ISOLATION_DETAIL_FIELD_NUMBER: _ClassVar[int]
    ISOLATION_FIELD_NUMBER: _ClassVar[int]
    KEYS_MAX_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    READS_NEWEST_FIELD_NUMBER: _ClassVar[int]
    RESULT_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    RETRY_WINDOW_MS_FIELD_NUMBER: _ClassVar[int]
    SCANS_FIELD_NUMBER: _ClassVar[int]
    TRANSACTION_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    TRANSACTION_KEYS_MAX_FIELD_NUMBER: _ClassVar[int]
    UNREADY_FIELD_NUMBER: _ClassVar[int]
    VALUE_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    features: _containers.RepeatedScalarFieldContainer[str]
    idle_ms: int
    isolation: Isolation
    isolation_detail: str
    keys_max: int
    message_bytes_max: int
    reads_newest: bool
    result_bytes_max: int
    retry_window_ms: int
    scans: bool
    transaction_bytes_max: int
    transaction_keys_max: int
    unready: str
    value_bytes_max: int
    version: str
    def __init__(self, value_bytes_max: _Optional[int] = ..., message_bytes_max: _Optional[int] = ..., keys_max: _Optional[int] = ..., isolation: _Optional[_Union[Isolation, str]] = ..., scans: bool = ..., isolation_detail: _Optional[str] = ..., version: _Optional[str] = ..., retry_window_ms: _Optional[int] = ..., transaction_bytes_max: _Optional[int] = ..., transaction_keys_max: _Optional[int] = ..., idle_ms: _Optional[int] = ..., result_bytes_max: _Optional[int] = ..., reads_newest: bool = ..., features: _Optional[_Iterable[str]] = ..., unready: _Optional[str] = ...) -> None: ...

class LockStatus(_message.Message):
    __slots__ = ["lease_left_ms", "name", "token", "waiters"]
    LEASE_LEFT_MS_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    WAITERS_FIELD_NUMBER: _ClassVar[int]
    lease_left_ms: int
    name: str
    token: int
    waiters: int
    def __init__(self, name: _Optional[str] = ..., token: _Optional[int] = ..., lease_left_ms: _Optional[int] = ..., waiters: _Optional[int] = ...) -> None: ...

class Locks(_message.Message):
    __slots__ = ["name", "start_after"]
    NAME_FIELD_NUMBER: _ClassVar[int]
    START_AFTER_FIELD_NUMBER: _ClassVar[int]
    name: str
    start_after: str
    def __init__(self, name: _Optional[str] = ..., start_after: _Optional[str] = ...) -> None: ...

class Manage(_message.Message):
    __slots__ = ["action", "dead_letters", "group", "message_ids", "start_after", "topic"]
    ACTION_FIELD_NUMBER: _ClassVar[int]
    DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_IDS_FIELD_NUMBER: _ClassVar[int]
    START_AFTER_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    action: Action
    dead_letters: bool
    group: str
    message_ids: _containers.RepeatedScalarFieldContainer[str]
    start_after: str
    topic: str
    def __init__(self, topic: _Optional[str] = ..., group: _Optional[str] = ..., action: _Optional[_Union[Action, str]] = ..., message_ids: _Optional[_Iterable[str]] = ..., dead_letters: bool = ..., start_after: _Optional[str] = ...) -> None: ...

class Mark(_message.Message):
    __slots__ = []
    def __init__(self) -> None: ...

class Merge(_message.Message):
    __slots__ = ["claims", "is_ordered", "is_update", "key", "members"]
    CLAIMS_FIELD_NUMBER: _ClassVar[int]
    IS_ORDERED_FIELD_NUMBER: _ClassVar[int]
    IS_UPDATE_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    claims: _containers.RepeatedScalarFieldContainer[bytes]
    is_ordered: bool
    is_update: bool
    key: str
    members: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, key: _Optional[str] = ..., members: _Optional[_Iterable[bytes]] = ..., claims: _Optional[_Iterable[bytes]] = ..., is_update: bool = ..., is_ordered: bool = ...) -> None: ...

class Once(_message.Message):
    __slots__ = ["fingerprint", "id", "is_generated", "operation", "remember_ms", "scope"]
    FINGERPRINT_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    IS_GENERATED_FIELD_NUMBER: _ClassVar[int]
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    REMEMBER_MS_FIELD_NUMBER: _ClassVar[int]
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    fingerprint: bytes
    id: str
    is_generated: bool
    operation: str
    remember_ms: int
    scope: str
    def __init__(self, id: _Optional[str] = ..., scope: _Optional[str] = ..., operation: _Optional[str] = ..., fingerprint: _Optional[bytes] = ..., is_generated: bool = ..., remember_ms: _Optional[int] = ...) -> None: ...

class Outcome(_message.Message):
    __slots__ = ["keep_open"]
    KEEP_OPEN_FIELD_NUMBER: _ClassVar[int]
    keep_open: bool
    def __init__(self, keep_open: bool = ...) -> None: ...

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

class PastDelivery(_message.Message):
    __slots__ = ["began_ms", "ended_ms", "error", "host"]
    BEGAN_MS_FIELD_NUMBER: _ClassVar[int]
    ENDED_MS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    HOST_FIELD_NUMBER: _ClassVar[int]
    began_ms: int
    ended_ms: int
    error: str
    host: str
    def __init__(self, host: _Optional[str] = ..., began_ms: _Optional[int] = ..., ended_ms: _Optional[int] = ..., error: _Optional[str] = ...) -> None: ...

class Peek(_message.Message):
    __slots__ = ["dead_letters", "group", "limit", "message_id", "start_after", "topic"]
    DEAD_LETTERS_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    START_AFTER_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    dead_letters: bool
    group: str
    limit: int
    message_id: str
    start_after: str
    topic: str
    def __init__(self, topic: _Optional[str] = ..., group: _Optional[str] = ..., dead_letters: bool = ..., limit: _Optional[int] = ..., start_after: _Optional[str] = ..., message_id: _Optional[str] = ...) -> None: ...

class Put(_message.Message):
    __slots__ = ["changes"]
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    changes: _containers.RepeatedCompositeFieldContainer[Change]
    def __init__(self, changes: _Optional[_Iterable[_Union[Change, _Mapping]]] = ...) -> None: ...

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

class QueuedMessage(_message.Message):
    __slots__ = ["consumer", "deliveries", "due_ms", "history", "id", "idempotency_key", "key", "must_run_alone", "payload", "receipt"]
    CONSUMER_FIELD_NUMBER: _ClassVar[int]
    DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    DUE_MS_FIELD_NUMBER: _ClassVar[int]
    HISTORY_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENCY_KEY_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    MUST_RUN_ALONE_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    RECEIPT_FIELD_NUMBER: _ClassVar[int]
    consumer: str
    deliveries: int
    due_ms: int
    history: _containers.RepeatedCompositeFieldContainer[PastDelivery]
    id: str
    idempotency_key: str
    key: str
    must_run_alone: bool
    payload: bytes
    receipt: str
    def __init__(self, id: _Optional[str] = ..., payload: _Optional[bytes] = ..., key: _Optional[str] = ..., deliveries: _Optional[int] = ..., receipt: _Optional[str] = ..., due_ms: _Optional[int] = ..., consumer: _Optional[str] = ..., history: _Optional[_Iterable[_Union[PastDelivery, _Mapping]]] = ..., idempotency_key: _Optional[str] = ..., must_run_alone: bool = ...) -> None: ...

class Receive(_message.Message):
    __slots__ = ["acknowledge", "group", "limit", "start_after", "topic", "wait_ms"]
    ACKNOWLEDGE_FIELD_NUMBER: _ClassVar[int]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    START_AFTER_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    acknowledge: _containers.RepeatedScalarFieldContainer[str]
    group: str
    limit: int
    start_after: str
    topic: str
    wait_ms: int
    def __init__(self, topic: _Optional[str] = ..., group: _Optional[str] = ..., acknowledge: _Optional[_Iterable[str]] = ..., limit: _Optional[int] = ..., start_after: _Optional[str] = ..., wait_ms: _Optional[int] = ...) -> None: ...

class Redrive(_message.Message):
    __slots__ = ["group", "message_ids", "start_after", "topic"]
    GROUP_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_IDS_FIELD_NUMBER: _ClassVar[int]
    START_AFTER_FIELD_NUMBER: _ClassVar[int]
    TOPIC_FIELD_NUMBER: _ClassVar[int]
    group: str
    message_ids: _containers.RepeatedScalarFieldContainer[str]
    start_after: str
    topic: str
    def __init__(self, topic: _Optional[str] = ..., group: _Optional[str] = ..., message_ids: _Optional[_Iterable[str]] = ..., start_after: _Optional[str] = ...) -> None: ...

class Release(_message.Message):
    __slots__ = ["gives_up", "holder", "name", "token"]
    GIVES_UP_FIELD_NUMBER: _ClassVar[int]
    HOLDER_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    gives_up: bool
    holder: str
    name: str
    token: int
    def __init__(self, name: _Optional[str] = ..., holder: _Optional[str] = ..., token: _Optional[int] = ..., gives_up: bool = ...) -> None: ...

class Resume(_message.Message):
    __slots__ = ["is_alone", "session", "session_times", "tokens"]
    IS_ALONE_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    SESSION_TIMES_FIELD_NUMBER: _ClassVar[int]
    TOKENS_FIELD_NUMBER: _ClassVar[int]
    is_alone: bool
    session: _containers.RepeatedScalarFieldContainer[bytes]
    session_times: SessionTimes
    tokens: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, tokens: _Optional[_Iterable[str]] = ..., is_alone: bool = ..., session: _Optional[_Iterable[bytes]] = ..., session_times: _Optional[_Union[SessionTimes, _Mapping]] = ...) -> None: ...

class Retry(_message.Message):
    __slots__ = ["pause_ms", "wait_ms"]
    PAUSE_MS_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    pause_ms: int
    wait_ms: int
    def __init__(self, pause_ms: _Optional[int] = ..., wait_ms: _Optional[int] = ...) -> None: ...

class Scan(_message.Message):
    __slots__ = ["bytes_max", "end_before", "limit", "prefix", "reverse", "start_after", "values"]
    BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    END_BEFORE_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    REVERSE_FIELD_NUMBER: _ClassVar[int]
    START_AFTER_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    bytes_max: int
    end_before: str
    limit: int
    prefix: str
    reverse: bool
    start_after: str
    values: bool
    def __init__(self, prefix: _Optional[str] = ..., start_after: _Optional[str] = ..., limit: _Optional[int] = ..., values: bool = ..., bytes_max: _Optional[int] = ..., end_before: _Optional[str] = ..., reverse: bool = ...) -> None: ...

class ScanRequest(_message.Message):
    __slots__ = ["attempt", "end_before", "limit", "prefix", "reverse", "single_page", "start_after", "values"]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    END_BEFORE_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    REVERSE_FIELD_NUMBER: _ClassVar[int]
    SINGLE_PAGE_FIELD_NUMBER: _ClassVar[int]
    START_AFTER_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    attempt: str
    end_before: str
    limit: int
    prefix: str
    reverse: bool
    single_page: bool
    start_after: str
    values: bool
    def __init__(self, attempt: _Optional[str] = ..., prefix: _Optional[str] = ..., start_after: _Optional[str] = ..., limit: _Optional[int] = ..., values: bool = ..., single_page: bool = ..., end_before: _Optional[str] = ..., reverse: bool = ...) -> None: ...

class ScanResponse(_message.Message):
    __slots__ = ["entries", "next"]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    entries: _containers.RepeatedCompositeFieldContainer[Entry]
    next: str
    def __init__(self, entries: _Optional[_Iterable[_Union[Entry, _Mapping]]] = ..., next: _Optional[str] = ...) -> None: ...

class Seal(_message.Message):
    __slots__ = ["chars_max", "insists"]
    CHARS_MAX_FIELD_NUMBER: _ClassVar[int]
    INSISTS_FIELD_NUMBER: _ClassVar[int]
    chars_max: int
    insists: bool
    def __init__(self, chars_max: _Optional[int] = ..., insists: bool = ...) -> None: ...

class SessionTimes(_message.Message):
    __slots__ = ["latest_ns", "others_up_to_ns"]
    LATEST_NS_FIELD_NUMBER: _ClassVar[int]
    OTHERS_UP_TO_NS_FIELD_NUMBER: _ClassVar[int]
    latest_ns: _containers.RepeatedScalarFieldContainer[int]
    others_up_to_ns: int
    def __init__(self, latest_ns: _Optional[_Iterable[int]] = ..., others_up_to_ns: _Optional[int] = ...) -> None: ...

class SideCommits(_message.Message):
    __slots__ = ["checked_keys", "session", "session_times"]
    CHECKED_KEYS_FIELD_NUMBER: _ClassVar[int]
    SESSION_FIELD_NUMBER: _ClassVar[int]
    SESSION_TIMES_FIELD_NUMBER: _ClassVar[int]
    checked_keys: _containers.RepeatedScalarFieldContainer[str]
    session: _containers.RepeatedScalarFieldContainer[bytes]
    session_times: SessionTimes
    def __init__(self, session: _Optional[_Iterable[bytes]] = ..., session_times: _Optional[_Union[SessionTimes, _Mapping]] = ..., checked_keys: _Optional[_Iterable[str]] = ...) -> None: ...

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

class Status(_message.Message):
    __slots__ = ["details"]
    DETAILS_FIELD_NUMBER: _ClassVar[int]
    details: _containers.RepeatedCompositeFieldContainer[Detail]
    def __init__(self, details: _Optional[_Iterable[_Union[Detail, _Mapping]]] = ...) -> None: ...

class Step(_message.Message):
    __slots__ = ["accumulate", "ack", "acquire", "add", "cancel", "check", "consume", "declare", "emit", "fence", "get", "groups", "locks", "manage", "merge", "peek", "put", "receive", "redrive", "release", "scan", "watch"]
    ACCUMULATE_FIELD_NUMBER: _ClassVar[int]
    ACK_FIELD_NUMBER: _ClassVar[int]
    ACQUIRE_FIELD_NUMBER: _ClassVar[int]
    ADD_FIELD_NUMBER: _ClassVar[int]
    CANCEL_FIELD_NUMBER: _ClassVar[int]
    CHECK_FIELD_NUMBER: _ClassVar[int]
    CONSUME_FIELD_NUMBER: _ClassVar[int]
    DECLARE_FIELD_NUMBER: _ClassVar[int]
    EMIT_FIELD_NUMBER: _ClassVar[int]
    FENCE_FIELD_NUMBER: _ClassVar[int]
    GET_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    LOCKS_FIELD_NUMBER: _ClassVar[int]
    MANAGE_FIELD_NUMBER: _ClassVar[int]
    MERGE_FIELD_NUMBER: _ClassVar[int]
    PEEK_FIELD_NUMBER: _ClassVar[int]
    PUT_FIELD_NUMBER: _ClassVar[int]
    RECEIVE_FIELD_NUMBER: _ClassVar[int]
    REDRIVE_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    SCAN_FIELD_NUMBER: _ClassVar[int]
    WATCH_FIELD_NUMBER: _ClassVar[int]
    accumulate: Accumulate
    ack: Ack
    acquire: Acquire
    add: Add
    cancel: Cancel
    check: Check
    consume: Consume
    declare: Declare
    emit: Emit
    fence: Fence
    get: Get
    groups: Groups
    locks: Locks
    manage: Manage
    merge: Merge
    peek: Peek
    put: Put
    receive: Receive
    redrive: Redrive
    release: Release
    scan: Scan
    watch: Watch
    def __init__(self, get: _Optional[_Union[Get, _Mapping]] = ..., scan: _Optional[_Union[Scan, _Mapping]] = ..., put: _Optional[_Union[Put, _Mapping]] = ..., check: _Optional[_Union[Check, _Mapping]] = ..., add: _Optional[_Union[Add, _Mapping]] = ..., emit: _Optional[_Union[Emit, _Mapping]] = ..., accumulate: _Optional[_Union[Accumulate, _Mapping]] = ..., merge: _Optional[_Union[Merge, _Mapping]] = ..., receive: _Optional[_Union[Receive, _Mapping]] = ..., declare: _Optional[_Union[Declare, _Mapping]] = ..., consume: _Optional[_Union[Consume, _Mapping]] = ..., groups: _Optional[_Union[Groups, _Mapping]] = ..., peek: _Optional[_Union[Peek, _Mapping]] = ..., redrive: _Optional[_Union[Redrive, _Mapping]] = ..., manage: _Optional[_Union[Manage, _Mapping]] = ..., ack: _Optional[_Union[Ack, _Mapping]] = ..., cancel: _Optional[_Union[Cancel, _Mapping]] = ..., acquire: _Optional[_Union[Acquire, _Mapping]] = ..., release: _Optional[_Union[Release, _Mapping]] = ..., locks: _Optional[_Union[Locks, _Mapping]] = ..., fence: _Optional[_Union[Fence, _Mapping]] = ..., watch: _Optional[_Union[Watch, _Mapping]] = ...) -> None: ...

class StepResult(_message.Message):
    __slots__ = ["cursor", "dropped", "ended", "entries", "group_details", "groups", "is_complete", "is_held_up", "is_pending", "lease", "locks", "lost", "message_id", "messages", "next", "redriven", "resets", "total"]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    DROPPED_FIELD_NUMBER: _ClassVar[int]
    ENDED_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    GROUP_DETAILS_FIELD_NUMBER: _ClassVar[int]
    IS_COMPLETE_FIELD_NUMBER: _ClassVar[int]
    IS_HELD_UP_FIELD_NUMBER: _ClassVar[int]
    IS_PENDING_FIELD_NUMBER: _ClassVar[int]
    LEASE_FIELD_NUMBER: _ClassVar[int]
    LOCKS_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_ID_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    REDRIVEN_FIELD_NUMBER: _ClassVar[int]
    RESETS_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    cursor: str
    dropped: int
    ended: _containers.RepeatedScalarFieldContainer[str]
    entries: _containers.RepeatedCompositeFieldContainer[Entry]
    group_details: _containers.RepeatedCompositeFieldContainer[GroupDetails]
    groups: _containers.RepeatedCompositeFieldContainer[GroupStatus]
    is_complete: bool
    is_held_up: bool
    is_pending: bool
    lease: Lease
    locks: _containers.RepeatedCompositeFieldContainer[LockStatus]
    lost: _containers.RepeatedScalarFieldContainer[str]
    message_id: str
    messages: _containers.RepeatedCompositeFieldContainer[QueuedMessage]
    next: str
    redriven: int
    resets: bool
    total: str
    def __init__(self, entries: _Optional[_Iterable[_Union[Entry, _Mapping]]] = ..., next: _Optional[str] = ..., total: _Optional[str] = ..., message_id: _Optional[str] = ..., messages: _Optional[_Iterable[_Union[QueuedMessage, _Mapping]]] = ..., is_pending: bool = ..., lost: _Optional[_Iterable[str]] = ..., ended: _Optional[_Iterable[str]] = ..., is_held_up: bool = ..., locks: _Optional[_Iterable[_Union[LockStatus, _Mapping]]] = ..., groups: _Optional[_Iterable[_Union[GroupStatus, _Mapping]]] = ..., group_details: _Optional[_Iterable[_Union[GroupDetails, _Mapping]]] = ..., redriven: _Optional[int] = ..., dropped: _Optional[int] = ..., lease: _Optional[_Union[Lease, _Mapping]] = ..., cursor: _Optional[str] = ..., resets: bool = ..., is_complete: bool = ...) -> None: ...

class StoredResult(_message.Message):
    __slots__ = ["format", "is_optional", "value"]
    FORMAT_FIELD_NUMBER: _ClassVar[int]
    IS_OPTIONAL_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    format: ResultFormat
    is_optional: bool
    value: bytes
    def __init__(self, format: _Optional[_Union[ResultFormat, str]] = ..., value: _Optional[bytes] = ..., is_optional: bool = ...) -> None: ...

class TransactRequest(_message.Message):
    __slots__ = ["abort", "after", "age_ms", "attempt", "begin", "branch", "commit", "confirm", "fresh", "from_node", "function", "hand_on", "is_cleanup", "is_future", "isolation", "keep_open", "lag_max_ms", "late_result", "once", "outcome", "reserved", "resume", "seal", "side_commits", "steps", "traceparent", "tries", "wants_id", "wants_limits"]
    ABORT_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    BEGIN_FIELD_NUMBER: _ClassVar[int]
    BRANCH_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    CONFIRM_FIELD_NUMBER: _ClassVar[int]
    FRESH_FIELD_NUMBER: _ClassVar[int]
    FROM_NODE_FIELD_NUMBER: _ClassVar[int]
    FUNCTION_FIELD_NUMBER: _ClassVar[int]
    HAND_ON_FIELD_NUMBER: _ClassVar[int]
    ISOLATION_FIELD_NUMBER: _ClassVar[int]
    IS_CLEANUP_FIELD_NUMBER: _ClassVar[int]
    IS_FUTURE_FIELD_NUMBER: _ClassVar[int]
    KEEP_OPEN_FIELD_NUMBER: _ClassVar[int]
    LAG_MAX_MS_FIELD_NUMBER: _ClassVar[int]
    LATE_RESULT_FIELD_NUMBER: _ClassVar[int]
    ONCE_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    RESERVED_FIELD_NUMBER: _ClassVar[int]
    RESUME_FIELD_NUMBER: _ClassVar[int]
    SEAL_FIELD_NUMBER: _ClassVar[int]
    SIDE_COMMITS_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    TRACEPARENT_FIELD_NUMBER: _ClassVar[int]
    TRIES_FIELD_NUMBER: _ClassVar[int]
    WANTS_ID_FIELD_NUMBER: _ClassVar[int]
    WANTS_LIMITS_FIELD_NUMBER: _ClassVar[int]
    abort: Mark
    after: _containers.RepeatedScalarFieldContainer[bytes]
    age_ms: int
    attempt: str
    begin: Begin
    branch: int
    commit: Commit
    confirm: bool
    fresh: bool
    from_node: str
    function: Function
    hand_on: Mark
    is_cleanup: bool
    is_future: bool
    isolation: Isolation
    keep_open: bool
    lag_max_ms: int
    late_result: StoredResult
    once: Once
    outcome: Outcome
    reserved: bool
    resume: Resume
    seal: Seal
    side_commits: SideCommits
    steps: _containers.RepeatedCompositeFieldContainer[Step]
    traceparent: str
    tries: int
    wants_id: bool
    wants_limits: bool
    def __init__(self, attempt: _Optional[str] = ..., begin: _Optional[_Union[Begin, _Mapping]] = ..., steps: _Optional[_Iterable[_Union[Step, _Mapping]]] = ..., commit: _Optional[_Union[Commit, _Mapping]] = ..., abort: _Optional[_Union[Mark, _Mapping]] = ..., hand_on: _Optional[_Union[Mark, _Mapping]] = ..., outcome: _Optional[_Union[Outcome, _Mapping]] = ..., late_result: _Optional[_Union[StoredResult, _Mapping]] = ..., once: _Optional[_Union[Once, _Mapping]] = ..., isolation: _Optional[_Union[Isolation, str]] = ..., after: _Optional[_Iterable[bytes]] = ..., from_node: _Optional[str] = ..., branch: _Optional[int] = ..., traceparent: _Optional[str] = ..., wants_limits: bool = ..., wants_id: bool = ..., reserved: bool = ..., fresh: bool = ..., confirm: bool = ..., tries: _Optional[int] = ..., age_ms: _Optional[int] = ..., is_future: bool = ..., resume: _Optional[_Union[Resume, _Mapping]] = ..., seal: _Optional[_Union[Seal, _Mapping]] = ..., keep_open: bool = ..., function: _Optional[_Union[Function, _Mapping]] = ..., side_commits: _Optional[_Union[SideCommits, _Mapping]] = ..., is_cleanup: bool = ..., lag_max_ms: _Optional[int] = ...) -> None: ...

class TransactResponse(_message.Message):
    __slots__ = ["attempt", "error", "id", "isolation", "limits", "next_id", "next_token", "node", "replayed", "result", "results", "state", "timestamp_ns", "token", "warnings"]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    ISOLATION_FIELD_NUMBER: _ClassVar[int]
    LIMITS_FIELD_NUMBER: _ClassVar[int]
    NEXT_ID_FIELD_NUMBER: _ClassVar[int]
    NEXT_TOKEN_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REPLAYED_FIELD_NUMBER: _ClassVar[int]
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    RESULT_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    TIMESTAMP_NS_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    attempt: str
    error: Failure
    id: str
    isolation: Isolation
    limits: LimitsResponse
    next_id: str
    next_token: str
    node: str
    replayed: bool
    result: StoredResult
    results: _containers.RepeatedCompositeFieldContainer[StepResult]
    state: State
    timestamp_ns: int
    token: bytes
    warnings: _containers.RepeatedCompositeFieldContainer[_Warning]
    def __init__(self, error: _Optional[_Union[Failure, _Mapping]] = ..., state: _Optional[_Union[State, str]] = ..., results: _Optional[_Iterable[_Union[StepResult, _Mapping]]] = ..., attempt: _Optional[str] = ..., id: _Optional[str] = ..., node: _Optional[str] = ..., token: _Optional[bytes] = ..., timestamp_ns: _Optional[int] = ..., replayed: bool = ..., result: _Optional[_Union[StoredResult, _Mapping]] = ..., isolation: _Optional[_Union[Isolation, str]] = ..., limits: _Optional[_Union[LimitsResponse, _Mapping]] = ..., next_id: _Optional[str] = ..., next_token: _Optional[str] = ..., warnings: _Optional[_Iterable[_Union[_Warning, _Mapping]]] = ...) -> None: ...

class Versions(_message.Message):
    __slots__ = ["any", "versions"]
    ANY_FIELD_NUMBER: _ClassVar[int]
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    any: bool
    versions: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, versions: _Optional[_Iterable[int]] = ..., any: bool = ...) -> None: ...

class Warning(_message.Message):
    __slots__ = ["detail", "key", "reason"]
    DETAIL_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    detail: str
    key: str
    reason: str
    def __init__(self, reason: _Optional[str] = ..., detail: _Optional[str] = ..., key: _Optional[str] = ...) -> None: ...

class Watch(_message.Message):
    __slots__ = ["bytes_max", "cursor", "keys", "prefix", "stops", "wait_ms"]
    BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    STOPS_FIELD_NUMBER: _ClassVar[int]
    WAIT_MS_FIELD_NUMBER: _ClassVar[int]
    bytes_max: int
    cursor: str
    keys: _containers.RepeatedScalarFieldContainer[str]
    prefix: str
    stops: bool
    wait_ms: int
    def __init__(self, keys: _Optional[_Iterable[str]] = ..., prefix: _Optional[str] = ..., cursor: _Optional[str] = ..., wait_ms: _Optional[int] = ..., bytes_max: _Optional[int] = ..., stops: bool = ...) -> None: ...

class WatchRequest(_message.Message):
    __slots__ = ["keys", "prefix"]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    keys: _containers.RepeatedScalarFieldContainer[str]
    prefix: str
    def __init__(self, keys: _Optional[_Iterable[str]] = ..., prefix: _Optional[str] = ...) -> None: ...

class WatchResponse(_message.Message):
    __slots__ = ["entries", "is_complete", "resets"]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    IS_COMPLETE_FIELD_NUMBER: _ClassVar[int]
    RESETS_FIELD_NUMBER: _ClassVar[int]
    entries: _containers.RepeatedCompositeFieldContainer[Entry]
    is_complete: bool
    resets: bool
    def __init__(self, entries: _Optional[_Iterable[_Union[Entry, _Mapping]]] = ..., resets: bool = ..., is_complete: bool = ...) -> None: ...

class Isolation(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class Action(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class ResultFormat(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []

class State(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = []
_Warning = Warning

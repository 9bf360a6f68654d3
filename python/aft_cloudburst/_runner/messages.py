"""The fields of ``proto/aft/calls.proto`` and of its imports that the executor uses."""

from .._protocol import wire

#: The version of these messages.
PROTOCOL = 1

SCHEMA: wire.Schema = {
    "ExecutorRequest": [
        ("sender", 1, "fixed64"),
        ("next", 2, "Next"),
        ("access", 3, "Access"),
        ("executor", 4, "fixed64"),
        ("inquiry", 5, "Inquiry"),
    ],
    "Inquiry": [("departs", 1, "bool")],
    "ExecutorState": [("is_ready", 1, "bool"), ("is_idle", 2, "bool"), ("busy_ms", 3, "uint64")],
    "Next": [("hello", 1, "Hello"), ("last_task", 2, "uint64"), ("report", 3, "Report")],
    "Hello": [
        ("name", 1, "string"),
        ("schedulers", 2, "*string"),
        ("protocol", 3, "uint32"),
        ("source_id", 4, "bytes"),
        ("has_gpu", 5, "bool"),
    ],
    "Access": [
        ("task", 1, "uint64"),
        ("changes", 2, "*Change"),
        ("keys", 3, "*string"),
        ("number", 4, "uint64"),
        ("merges", 5, "*Merge"),
        ("known_versions", 6, "*fixed64"),
        ("is_outside", 7, "bool"),
        ("send", 8, "Mail"),
        ("receives", 9, "bool"),
    ],
    "Mail": [("to", 1, "string"), ("body", 2, "bytes")],
    "Inbox": [("messages", 1, "*bytes")],
    "Report": [
        ("changes", 1, "*Change"),
        ("returned", 2, "Arguments"),
        ("fingerprint", 3, "bytes"),
        ("raised", 4, "Raised"),
        ("lacks_code", 5, "Mark"),
        ("missing", 6, "MissingKeys"),
        ("merges", 7, "*Merge"),
        ("has_merged_output", 8, "bool"),
        ("invalid", 9, "Mark"),
        ("batch", 10, "Batch"),
        ("needs_store", 11, "Mark"),
    ],
    "Batch": [("calls", 1, "*Arguments")],
    "MissingKeys": [("first", 1, "string"), ("count", 2, "uint32")],
    "Raised": [("text", 1, "string"), ("class_name", 2, "string"), ("traceback", 3, "string")],
    "ExecutorReply": [
        ("task", 1, "Task"),
        ("read", 2, "StepResult"),
        ("ended", 3, "string"),
        ("refusal", 4, "string"),
        ("inbox", 5, "Inbox"),
        ("state", 6, "ExecutorState"),
        ("start_worker", 7, "bytes"),
        ("exit", 8, "Mark"),
        ("keep", 9, "Digests"),
    ],
    "Digests": [("ids", 1, "*bytes")],
    "Task": [
        ("number", 1, "uint64"),
        ("function", 2, "string"),
        ("code_id", 3, "bytes"),
        ("code", 4, "bytes"),
        ("arguments", 5, "*Value"),
        ("is_last", 6, "bool"),
        ("call_arguments", 7, "*CallArgumentsEntry"),
        ("source_id", 8, "bytes"),
        ("source", 9, "bytes"),
        ("only_loads", 10, "bool"),
        ("is_single", 11, "bool"),
        ("invalid_results", 12, "*bytes"),
        ("is_batching", 13, "bool"),
        ("batch", 14, "Batch"),
        ("output_key", 15, "string"),
    ],
    # On the wire, a map is a list of such entries.
    "CallArgumentsEntry": [("key", 1, "string"), ("value", 2, "Arguments")],
    "Arguments": [("values", 1, "*Value")],
    "Value": [("body", 1, "bytes"), ("encoding", 2, "int32")],
    "Change": [("key", 1, "string"), ("value", 2, "bytes"), ("deletes", 4, "bool")],
    "Merge": [("key", 1, "string"), ("members", 2, "*bytes")],
    "StepResult": [("entries", 1, "*Entry")],
    "Entry": [
        ("key", 1, "string"),
        ("value", 2, "bytes"),
        ("timestamp_ns", 3, "uint64"),
        ("lattice", 6, "uint32"),
    ],
    "Mark": [],
}

CLASSES = wire.classes_of("aft_cloudburst_runner", SCHEMA)
ExecutorReply = CLASSES["ExecutorReply"]
ExecutorRequest = CLASSES["ExecutorRequest"]
Hello = CLASSES["Hello"]
Value = CLASSES["Value"]

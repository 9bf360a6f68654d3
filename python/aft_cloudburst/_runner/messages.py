"""The fields of ``proto/aft/calls.proto`` and ``proto/aft/cloudburst.proto`` that the executor uses."""

from .._protocol import wire

#: The version of these messages.
PROTOCOL = 1
ENCODING_DEFAULT, ENCODING_NUMPY, ENCODING_STRING = 0, 1, 2

SCHEMA: wire.Schema = {
    "ExecutorRequest": [("executor", 1, "fixed64"), ("next", 2, "Next"), ("access", 3, "Access")],
    "Next": [("hello", 1, "Hello"), ("last_task", 2, "uint64"), ("report", 3, "Report")],
    "Hello": [("name", 1, "string"), ("schedulers", 2, "*string"), ("protocol", 3, "uint32")],
    "Access": [
        ("task", 1, "uint64"),
        ("changes", 2, "*Change"),
        ("keys", 3, "*string"),
        ("number", 4, "uint64"),
    ],
    "Report": [
        ("changes", 1, "*Change"),
        ("returned", 2, "Arguments"),
        ("fingerprint", 3, "bytes"),
        ("raised", 4, "Raised"),
        ("lacks_code", 5, "Mark"),
        ("missing", 6, "MissingKeys"),
    ],
    "MissingKeys": [("first", 1, "string"), ("count", 2, "uint32")],
    "Raised": [("text", 1, "string"), ("class_name", 2, "string"), ("traceback", 3, "string")],
    "ExecutorReply": [
        ("task", 1, "Task"),
        ("read", 2, "StepResult"),
        ("ended", 3, "string"),
        ("refusal", 4, "string"),
    ],
    "Task": [
        ("number", 1, "uint64"),
        ("function", 2, "string"),
        ("code_id", 3, "bytes"),
        ("code", 4, "bytes"),
        ("arguments", 5, "*Value"),
        ("is_last", 6, "bool"),
        ("call_arguments", 7, "*CallArgumentsEntry"),
    ],
    # On the wire, a map is a list of such entries.
    "CallArgumentsEntry": [("key", 1, "string"), ("value", 2, "Arguments")],
    "Arguments": [("values", 1, "*Value")],
    "Value": [("body", 1, "bytes"), ("encoding", 2, "int32")],
    **{name: wire.SCHEMA[name] for name in ("Change", "Entry", "Mark", "StepResult")},
}

CLASSES = wire.classes_of("aft_cloudburst_runner", SCHEMA)
ExecutorReply = CLASSES["ExecutorReply"]
ExecutorRequest = CLASSES["ExecutorRequest"]
Hello = CLASSES["Hello"]
Value = CLASSES["Value"]

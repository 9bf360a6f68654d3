"""The fields of ``proto/aft/commands.proto`` and of its imports that the client uses."""

from .._protocol import wire

#: Cloudburst's port for registrations, which a load balancer forwards, and the port of operators.
REGISTRATIONS_PORT, COMMANDS_PORT = 5001, 5012
#: The scheduler refuses a larger message.
MESSAGE_BYTES_MAX = 128 << 20
#: The values of ``CommandState``.
NONE, DONE, FAILED, PENDING, UNKNOWN = range(5)
#: The values of ``FaultKind``.
OTHER, RAISED, CONFLICT, CANCELLED, ID_REUSED, UNAVAILABLE, IN_DOUBT, RESULT_LOST = range(8)
#: Some values of ``CloudburstError``.
FUNCTION_NOT_FOUND, NO_SUCH_DAG, DAG_ALREADY_EXISTS = 1, 4, 6

SCHEMA: wire.Schema = {
    "Command": [
        ("ticket", 1, "bytes"),
        ("deploy", 2, "Release"),
        ("rollback", 3, "Rollback"),
        ("follow", 4, "Follow"),
        ("versions", 5, "string"),
        ("calls", 6, "string"),
        ("cancel", 7, "string"),
        ("wait", 8, "Names"),
        ("drain", 9, "string"),
        ("finish", 10, "Finish"),
        ("ping", 12, "Mark"),
        ("invoke", 13, "DagCall"),
        ("call_dag", 14, "DagCall"),
        ("call_function", 15, "FunctionCall"),
        ("future", 16, "string"),
        ("read", 17, "Names"),
        ("new_id", 18, "Mark"),
        ("write", 19, "Write"),
        ("register", 20, "Function"),
        ("register_dag", 21, "Dag"),
        ("delete_dag", 22, "string"),
        ("list", 23, "string"),
    ],
    "Registration": [("command", 2000, "Command")],
    "CommandReply": [
        ("state", 2000, "int32"),
        ("text", 2001, "string"),
        ("json", 2002, "string"),
        ("version", 2003, "uint32"),
        ("fault", 2004, "Fault"),
        ("error", 2005, "int32"),
        ("call_id", 2006, "string"),
        ("result", 2007, "CallResult"),
        ("entries", 2008, "*Entry"),
        ("next_id", 2009, "string"),
        ("names", 2010, "*string"),
        ("deduplicates", 2011, "bool"),
    ],
    "Mark": [],
    "Follow": [],
    "Finish": [],
    "Names": [("names", 1, "*string")],
    "Write": [("id", 1, "string"), ("changes", 2, "*Change"), ("merges", 3, "*Merge")],
    "Change": [("key", 1, "string"), ("value", 2, "bytes"), ("deletes", 4, "bool")],
    "Merge": [("key", 1, "string"), ("members", 2, "*bytes")],
    "Entry": [("key", 1, "string"), ("value", 2, "bytes"), ("lattice", 6, "uint32")],
    "DagCall": [
        ("name", 1, "string"),
        ("arguments", 2, "*ArgumentsEntry"),
        ("response_address", 3, "string"),
        ("output_key", 5, "string"),
        ("client_id", 6, "string"),
        ("continuation", 7, "bytes"),
        ("submission", 2000, "bytes"),
        ("is_repeated", 2001, "bool"),
    ],
    # On the wire, a map is a list of such entries.
    "ArgumentsEntry": [("key", 1, "string"), ("value", 2, "Arguments")],
    "Arguments": [("values", 1, "*Value")],
    "Value": [("body", 1, "bytes"), ("encoding", 2, "int32")],
    "Continuation": [("name", 1, "string"), ("call", 4, "bytes")],
    "FunctionCall": [("name", 1, "string"), ("arguments", 3, "Arguments")],
    "CallResult": [("body", 1, "bytes"), ("encoding", 2, "int32"), ("fault", 2100, "Fault")],
    "Fault": [
        ("kind", 1, "int32"),
        ("text", 2, "string"),
        ("function", 3, "string"),
        ("class_name", 4, "string"),
        ("traceback", 5, "string"),
        ("is_continuation", 6, "bool"),
    ],
    "Function": [("name", 1, "string"), ("body", 2, "bytes")],
    "Rollback": [("application", 1, "string"), ("version", 2, "uint32")],
    "Release": [
        ("application", 1, "string"),
        ("dags", 2, "*DeployedDag"),
        ("source", 3, "bytes"),
        ("digest", 4, "bytes"),
    ],
    "DeployedDag": [("dag", 1, "Dag"), ("functions", 2, "*bytes"), ("isolation", 3, "int32")],
    "Dag": [("name", 1, "string"), ("functions", 2, "*DagFunction"), ("connections", 3, "*Connection")],
    "DagFunction": [
        ("name", 1, "string"),
        ("is_conditional", 2, "bool"),
        ("invalid_results", 3, "*bytes"),
        ("needs_gpu", 4, "bool"),
        ("is_batching", 5, "bool"),
    ],
    "Connection": [("source", 1, "string"), ("sink", 2, "string")],
    "GenericResponse": [("success", 1, "bool"), ("response_id", 2, "string"), ("error", 3, "int32")],
}

_CLASSES = wire.classes_of("aft_cloudburst_client", SCHEMA)
Command = _CLASSES["Command"]
CommandReply = _CLASSES["CommandReply"]
Continuation = _CLASSES["Continuation"]
Dag = _CLASSES["Dag"]
DagCall = _CLASSES["DagCall"]
GenericResponse = _CLASSES["GenericResponse"]
Names = _CLASSES["Names"]
Registration = _CLASSES["Registration"]
Release = _CLASSES["Release"]
Value = _CLASSES["Value"]

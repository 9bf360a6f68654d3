"""Makes the classes of protobuf messages from the fields of ``proto/*.proto`` that a module uses.

No generated code loads under both protobuf 3.6 and protobuf 4. So the classes are made at run time.
"""

from typing import Any, Dict, List, Tuple

from google.protobuf import descriptor_pb2, message_factory

#: For each message, the name, number and type of its fields. A type with ``*`` is repeated.
Schema = Dict[str, List[Tuple[str, int, str]]]


def classes_of(package: str, schema: Schema) -> Dict[str, Any]:
    """Make the classes of these messages."""
    kinds = descriptor_pb2.FieldDescriptorProto
    # In protobuf 3.6, only this syntax tells an empty value from none.
    file = descriptor_pb2.FileDescriptorProto(name=f"{package}.proto", package=package, syntax="proto2")
    for message_name, fields in schema.items():
        message = file.message_type.add(name=message_name)
        for name, number, written in fields:
            kind = written.lstrip("*")
            label = kinds.LABEL_OPTIONAL if kind == written else kinds.LABEL_REPEATED
            field = message.field.add(name=name, number=number, label=label)
            if kind in schema:
                field.type, field.type_name = kinds.TYPE_MESSAGE, f".{package}.{kind}"
            else:
                field.type = getattr(kinds, f"TYPE_{kind.upper()}")
    made = message_factory.GetMessages([file])
    return {name: made[f"{package}.{name}"] for name in schema}

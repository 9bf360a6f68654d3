"""The classes of `messages.proto`. STANDIN_MESSAGES names the file with its descriptors."""

import os
from pathlib import Path

from google.protobuf import descriptor_pb2, message_factory

NORMAL, MULTIEXEC, FUNC_NOT_FOUND, EXECUTION_ERROR, NO_RESOURCES = 0, 1, 1, 3, 5
NO_SUCH_DAG, DAG_ALREADY_EXISTS = 4, 6

_files = descriptor_pb2.FileDescriptorSet.FromString(Path(os.environ["STANDIN_MESSAGES"]).read_bytes())
for _name, _class in message_factory.GetMessages(list(_files.file)).items():
    globals()[_name.rpartition(".")[2]] = _class

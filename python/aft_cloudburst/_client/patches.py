"""All that the adapter replaces in Cloudburst's client, apart from its serializer."""

from typing import Any

from .calls import with_own_response
from .futures import with_timeout
from .put_object import naming_causes
from .registrations import logging_refusals, recording_python
from .replicas import with_failover


def apply(module: Any) -> None:
    """Change the module ``cloudburst.client.client``."""
    connection = module.CloudburstConnection
    connection.call_dag = with_own_response(connection.call_dag)
    connection.put_object = naming_causes(module.serializer, connection.put_object)
    connection.register = recording_python(connection.register)
    connection.register_dag = logging_refusals("dag_create_sock", connection.register_dag)
    connection.delete_dag = logging_refusals("dag_delete_sock", connection.delete_dag)
    module.CloudburstFuture.get = with_timeout(module.CloudburstFuture.get)
    module.AnnaTcpClient = with_failover(module.AnnaTcpClient)

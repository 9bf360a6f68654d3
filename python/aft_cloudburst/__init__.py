"""Runs Cloudburst's functions and DAGs as transactions of aft, for Cloudburst's own client.

    python -m aft_cloudburst executor conf/cloudburst-config.yml

In a client program, the import of this package makes ``put_object`` a commit, and drops late responses.
``deploy`` and ``deploy_application`` give DAGs their code, or replace that code while calls go on.
``versions`` lists what was deployed, and ``rollback`` returns to it.

Cloudburst's images have Python 3.6 and protobuf 3.6.1. So this package imports nothing from ``aft``, and
uses no newer syntax. docs/cloudburst.md describes its behaviour.
"""

from ._client.dags import Dag
from ._client.deploy import deploy, deploy_application, rollback, versions
from ._client.hook import install as _install
from ._client.hook import repair_serializer

__all__ = ["Dag", "deploy", "deploy_application", "repair_serializer", "rollback", "versions"]

_install()

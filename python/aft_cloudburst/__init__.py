"""Runs Cloudburst's executors and schedulers on the aft sidecar, without a change to Cloudburst.

    python -m aft_cloudburst executor conf/cloudburst-config.yml

In a client program, the import of this package makes ``put_object`` a commit, and drops late responses.
``deploy`` gives a DAG its code, or replaces that code while calls go on.

Cloudburst's images have Python 3.6 and protobuf 3.6.1. So this package imports nothing from ``aft``, and
uses no newer syntax. docs/cloudburst.md describes its behaviour.
"""

from ._client.deploy import deploy
from ._client.hook import install as _install
from ._client.hook import repair_serializer

__all__ = ["deploy", "repair_serializer"]

_install()

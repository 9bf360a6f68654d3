"""What the client does for programs that use Django. It never imports Django for the others."""

from __future__ import annotations

import sys
from typing import Any

from aft.errors import InvalidRequest, quoted


def is_used() -> bool:
    """Whether the program has loaded Django's databases."""
    return (
        "django.db.backends.base.base" in sys.modules and sys.modules["django.conf"].settings.configured
    )


def uses_sqlite() -> bool:
    """Whether one of the program's databases is SQLite."""
    databases = sys.modules["django.conf"].settings.DATABASES.values()
    return any(database.get("ENGINE", "").endswith(("sqlite3", "spatialite")) for database in databases)


def _connections() -> list[Any]:
    """List the connections of this thread, one for each database."""
    return list(sys.modules["django.db"].connections.all()) if is_used() else []


def _idle_connections() -> list[Any]:
    opened = [database for database in _connections() if database.connection is not None]
    return [database for database in opened if not database.in_atomic_block]


def close_dead_connections() -> None:
    """Let this thread's next query connect again after a restart. Django does so only for requests."""
    for database in _idle_connections():
        if not database.is_usable():
            database.close()


def close_connections() -> None:
    """Close the connections of a thread that ends. They would keep Django from dropping a database."""
    for database in _idle_connections():
        database.close()


def refuse_real_database(transport: object) -> None:
    """Keep a test from taking the messages of a database that Django has replaced for the test."""
    name = getattr(getattr(transport, "child", None), "database", None)
    if not name or "django.test.utils" not in sys.modules:
        return
    databases = [
        database.settings_dict for database in _connections() if database.vendor == "postgresql"
    ]
    if any(settings["NAME"] == name for settings in databases):
        return
    for settings in databases:
        # Django forgets the real name. Each process of a parallel run appends its number to the new one.
        test_name = settings["TEST"].get("NAME") or f"test_{name}"
        if test_name in (settings["NAME"], str(settings["NAME"]).rpartition("_")[0]):
            error = InvalidRequest(
                f"Django's tests use the database {quoted(settings['NAME'])}, but this client would "
                f"take the messages of the real database {quoted(name)}"
            )
            error.hint = "call aft.start in the test, with the test's database: see Tests in docs/sql.md"
            raise error


def is_request(value: object) -> bool:
    """Whether an object is the request of a view."""
    module = sys.modules.get("django.http.request")
    return module is not None and issubclass(type(value), module.HttpRequest)


def kept_streams(request: Any) -> list[Any] | None:
    """List the streams in which a request keeps its body and its uploads. ``None`` if the body is lost.

    This reads stored attributes, because the public properties would parse the body.
    """
    stored = vars(request)
    files = dict.values(stored.get("_files", {}))
    uploads = [upload.file for listed in files for upload in listed if hasattr(upload, "file")]
    if "_body" in stored:
        return [*uploads, stored["_stream"]] if "_stream" in stored else uploads
    is_multipart = (stored.get("method"), stored.get("content_type")) == ("POST", "multipart/form-data")
    is_parsed = is_multipart and "_post" in stored
    return uploads if is_parsed or not stored.get("_read_started") else None

"""The plug-in with the fixture ``aft``, for ``pytest -p aft.testing.plugin`` without entry points."""

from aft_pytest.sidecar import (
    _aft_first,  # noqa: F401
    _aft_kind,  # noqa: F401
    aft,
    aft_sidecar,
    aft_store,
    pytest_addoption,
    pytest_collection_finish,
    pytest_generate_tests,
)

__all__ = [
    "aft",
    "aft_sidecar",
    "aft_store",
    "pytest_addoption",
    "pytest_collection_finish",
    "pytest_generate_tests",
]

"""The version of this package."""

VERSION = "0.10.0"
"""The version of this package. A test compares it with pyproject.toml."""

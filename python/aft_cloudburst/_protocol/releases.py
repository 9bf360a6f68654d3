"""Which releases of the adapter work together, and how a process names one that does not."""

#: The oldest release whose executors and schedulers understand the messages of this one.
RELEASE = "0.9.0"
#: Stands for the releases that name none.
_UNNAMED = "0.8.0 or older"


def mismatch(other: str, release: str, own_role: str) -> str:
    """Say why this process refuses another one, which has named this `RELEASE` or none."""
    return (
        f"{other} has the release {release or _UNNAMED} of the adapter, which does not work with the "
        f"release {RELEASE} of the {own_role}; start all executors and schedulers with the same release"
    )

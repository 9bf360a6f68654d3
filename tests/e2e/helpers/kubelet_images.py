"""Builds the images of the tests with real kubelets, without a registry or a network."""

from __future__ import annotations

import contextlib
import shutil
from pathlib import Path

from cloudburst_cluster import FILES, Installation
from daemon import BINARY
from kubelet_cluster import TOOLS, Hub
from manifests import CLUSTER, ROOT

SIDECAR_IMAGE = "tests.example/aft-sidecar:1"
CLOUDBURST_IMAGE = "cloudburst.example/cloudburst:1"
_IDLE = 'FROM debian:trixie-slim\nENTRYPOINT ["sleep", "infinity"]\n'


def build_images(place: Path) -> None:
    """Leave an archive of each image in a folder."""
    with contextlib.closing(Hub(place)) as hub:
        _import(hub, TOOLS / "trixie-slim.tar", "docker.io/library/debian:trixie-slim")
        _import(hub, TOOLS / "python.tar", "python-base")
        (place / "nothing").mkdir()
        _build(hub, "tests.example/idle:1", _IDLE, place / "nothing")
        _build_sidecar(hub)
        context = shutil.copytree(FILES, place / "cloudburst")
        # This compiles the messages into that folder.
        Installation().environment(context)
        _build(hub, CLOUDBURST_IMAGE, (FILES / "image/Dockerfile").read_text(), context)


def _build_sidecar(hub: Hub) -> None:
    """The first stage would compile for long, so a folder with the tested program replaces it."""
    built = hub.place / "build/source/target/release"
    built.mkdir(parents=True)
    shutil.copy(BINARY, built / "aft")
    last_stage = "FROM " + (CLUSTER / "Dockerfile").read_text().rpartition("\nFROM ")[2]
    _build(hub, SIDECAR_IMAGE, last_stage, ROOT, f"--build-context=build={hub.place}/build")


def _import(hub: Hub, archive: Path, name: str) -> None:
    container = _buildah(hub, "from", "scratch").split()[-1]
    _buildah(hub, "add", container, archive, "/")
    _buildah(hub, "config", "--env=PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", container)
    _buildah(hub, "commit", container, name)


def _build(hub: Hub, name: str, dockerfile: str, context: Path, *options: str) -> None:
    (hub.place / "Dockerfile").write_text(dockerfile)
    # Only Docker's format has a HEALTHCHECK, and only this isolation needs no cgroups.
    how = "--format=docker", "--isolation=chroot", "--pull-never", f"--file={hub.place}/Dockerfile"
    _buildah(hub, "build", *how, *options, f"--tag={name}", context)
    archive = name.rpartition("/")[2].partition(":")[0]
    _buildah(hub, "push", name, f"docker-archive:{archive}.tar:{name}")


def _buildah(hub: Hub, *arguments: object) -> str:
    return hub.output("buildah", "--storage-driver=vfs", *arguments)

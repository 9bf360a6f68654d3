"""`cluster/scripts/create` reads its settings as people save them."""

from __future__ import annotations

import base64
import subprocess
from pathlib import Path

import pytest

from kubectl_scripts import IMAGE
from manifests import CLUSTER, parse, program

SETTINGS = {
    "AFT_REDIS_URL": "redis://h",
    "ADAPTER_FUTURE_LIFETIME": "60",
    "PGPASSWORD": "#s3cret#ü \\ =",
}
TEXT = "".join(f"{name}={value}\n" for name, value in SETTINGS.items())


def create(place: Path, content: bytes) -> subprocess.CompletedProcess[str]:
    """Run the script until it first asks the cluster. The secret that it has made goes to a file."""
    (place / "my.env").write_bytes(content)
    (place / "kubectl").write_text(f"""#!/bin/sh
        case $1 in
            kustomize) ;;
            create) "{program("kubectl")}" "$@" | tee secret ;;
            *) exit 1 ;;
        esac
    """)
    (place / "kubectl").chmod(0o755)
    command = [
        CLUSTER / "scripts/create",
        "--store",
        "cloudburst-redis",
        "--settings",
        "my.env",
        "--image",
        IMAGE,
    ]
    environment = {"PATH": f"{place}:/usr/bin:/bin"}
    return subprocess.run(
        command, cwd=place, env=environment, capture_output=True, text=True, check=False
    )


@pytest.mark.parametrize(
    "content",
    [
        pytest.param(TEXT.replace("\n", "\r\n").encode("utf-8-sig"), id="Notepad"),
        pytest.param(TEXT.replace("\n", "\r\n").encode("utf-16"), id="PowerShell"),
        pytest.param(TEXT.replace("\n", "\r").encode(), id="carriage returns"),
        pytest.param(TEXT.replace("\n", " \t\r\n  ").encode(), id="white space"),
        pytest.param(b" # f\xfcr Redis # or not\n\n" + TEXT.strip().encode(), id="comment in Latin-1"),
    ],
)
def test_the_secret_has_the_same_values_however_the_file_is_saved(place: Path, content: bytes) -> None:
    assert "cannot ask the cluster" in create(place, content).stderr
    (secret,) = parse((place / "secret").read_text())
    assert {name: base64.b64decode(value).decode() for name, value in secret["data"].items()} == SETTINGS


@pytest.mark.parametrize(
    ("line", "says"),
    [
        (b"AFT_REDIS_PREFIX=s3cret # ours", "line 4 of my.env has white space and then #"),
        (b"AFT_REDIS_PREFIX=\t#s3cret", "line 4 of my.env has white space and then #"),
        (b"AFT_REDIS_PREFIX=\r", "line 4 of my.env must be NAME=VALUE"),
        (b"AFT_REDIS_PREFIX=s3cret\xfc", "line 4 of my.env is not valid UTF-8"),
        (b"PGPASSWORD=s3cret", "more than one line for PGPASSWORD"),
    ],
)
def test_an_unclear_line_is_refused_without_its_value(place: Path, line: bytes, says: str) -> None:
    ended = create(place, TEXT.encode() + line + b"\n")
    assert ended.returncode == 64
    assert says in ended.stderr
    assert "s3cret" not in ended.stderr

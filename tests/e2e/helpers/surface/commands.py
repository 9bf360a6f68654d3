"""The commands, flags, values of flags and variables that the help of the program names."""

from __future__ import annotations

import functools
import os
import re
import subprocess

#: These commands have the flags of `aft sidecar`.
LIKE_SIDECAR = [("dev",), ("grpc",)]
STORES = ("anna", "dynamodb", "postgres", "redis", "s3")


@functools.cache
def _run(*command, **variables):
    plain = {name: value for name, value in os.environ.items() if not name.startswith("AFT_")}
    return subprocess.run(
        command, env=plain | variables, capture_output=True, text=True, timeout=60, check=False
    )


def _ask(program, *words):
    # The second --help is for flags whose value may begin with a hyphen.
    return _run(program, *words, "--help", "--help")


def lines(program, *path):
    name = " ".join(("command aft", *path))
    yield name
    if path in LIKE_SIDECAR:
        return
    text = _ask(program, *path).stdout
    yield from (f"variable {variable}" for variable in re.findall(r"\[env:\s+(\w+)", text))
    # A long example may be wrapped just before an option.
    for option in re.split(r"\n(?= {2,6}-)", text.partition("\nExamples:")[0])[1:]:
        flags = re.match(r" +(?:(-\w), )?(--[\w-]+)", option)
        if not flags or flags[2] == "--help":
            continue
        yield from (
            f"{name} {flag}" for flag in (*flags.groups(), *_listed("alias(?:es)?", option)) if flag
        )
        values = re.findall(r"^ {8,}- ([\w-]+)(?::|$)", option, re.MULTILINE)
        yield from (
            f"{name} {flags[2]}={value}" for value in (*values, *_listed("possible values", option))
        )
    listing = re.search(r"^Commands:\n((?: .*\n)+)", text, re.MULTILINE)
    for command in re.findall(r"^  ([\w-]+)", listing[1] if listing else "", re.MULTILINE):
        if command != "help":
            yield from lines(program, *path, command)


def variables(program):
    """The variables for flags of the sidecar. The help names none, so each one must show its effect."""
    for flag in re.findall(r"^ +--([\w-]+)", _ask(program, "sidecar").stdout, re.MULTILINE):
        name, store = "AFT_" + flag.upper().replace("-", "_"), flag.split("-")[0]
        # The program prints only the options of the chosen store.
        command = (
            program,
            "sidecar",
            "--print-config",
            *(["--storage", store] if store in STORES else []),
        )
        if _run(*command, **{name: "not valid"}).stdout != _run(*command).stdout:
            yield f"variable {name}"


def _listed(title, option):
    found = re.search(rf"\[{title}:([^]]+)\]", option)
    return [word.strip() for word in found[1].split(",")] if found else []

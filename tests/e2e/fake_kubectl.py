"""A stand-in for kubectl. It replays what a real kubectl has answered, or records the answers.

The file that FAKE_KUBECTL_CALLS names has one call on each line, as JSON. In a replay, the calls must
come in the order of the file, and each call removes its line.
Commands that need no cluster go to the real kubectl.
"""

from __future__ import annotations

import json
import os
import re
import sys


def main(arguments: list[str]) -> int:
    real, calls = os.environ["FAKE_KUBECTL_REAL"], os.environ["FAKE_KUBECTL_CALLS"]
    if arguments[0] == "kustomize" or "--dry-run=client" in arguments:
        os.execv(real, [real, *arguments])
    if "--filename" in arguments:
        keep_applied(arguments[arguments.index("--filename") + 1], f"{calls}.applied")
    # Paths differ from run to run.
    call = " ".join(re.sub(r"^/.*/", ".../", argument) for argument in arguments)
    with open(calls) as file:
        lines = file.readlines()
    answer = record(real, arguments, call, lines) if "FAKE_KUBECTL_RECORDS" in os.environ else None
    if answer is None:
        if not lines or json.loads(lines[0])[0] != call:
            with open(f"{calls}.unexpected", "a") as file:
                print(call, file=file)
            return 99
        answer = lines.pop(0)
    with open(calls, "w") as file:
        file.writelines(lines)
    _, status, out, error = json.loads(answer)
    sys.stdout.write(out)
    sys.stderr.write(error)
    return int(status)


def record(real: str, arguments: list[str], call: str, lines: list[str]) -> str:
    """Ask the real kubectl. Of a poll, only the last answer stays, so that a replay does not wait."""
    # A replay starts this program very often, and does not need this slow import.
    import subprocess

    ended = subprocess.run([real, *arguments], capture_output=True, text=True, check=False)
    if lines and json.loads(lines[-1])[0] == call:
        lines.pop()
    lines.append(json.dumps([call, ended.returncode, ended.stdout, ended.stderr]) + "\n")
    return lines[-1]


def keep_applied(directory: str, copy: str) -> None:
    with open(copy, "w") as applied:
        for name in sorted(os.listdir(directory)):
            with open(os.path.join(directory, name)) as file:
                applied.write(f"---\n{file.read()}")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

"""A stand-in for kubectl. It replays what a real kubectl has answered, or asks the real one.

Each call and its answer become a line of JSON in the file that FAKE_KUBECTL_CALLS names. Such a file can
be replayed as FAKE_KUBECTL_RECORDING. Commands that need no cluster always go to the real kubectl.
"""

from __future__ import annotations

import json
import os
import re
import sys

#: "the key" in Base64.
RECORDED_KEY = "dGhlIGtleQ=="


def main(arguments: list[str]) -> int:
    real, calls = os.environ["FAKE_KUBECTL_REAL"], os.environ["FAKE_KUBECTL_CALLS"]
    if arguments[0] == "kustomize" or {"--dry-run=client", "--local"} & set(arguments):
        os.execv(real, [real, *arguments])
    if "--filename" in arguments:
        keep_applied(arguments[arguments.index("--filename") + 1], f"{calls}.applied")
    # Paths differ from run to run.
    call = " ".join(re.sub(r"^/.*/", ".../", argument) for argument in arguments)
    if "FAKE_KUBECTL_RECORDING" in os.environ:
        answer = replay(os.environ["FAKE_KUBECTL_RECORDING"], calls, call)
    else:
        answer = ask(real, arguments, call)
    with open(calls, "a") as file:
        file.write(answer)
    _, status, out, error = json.loads(answer)
    sys.stdout.write(out)
    sys.stderr.write(error)
    return int(status)


def answers_to(call: str, path: str) -> list[str]:
    with open(path) as file:
        return [line for line in file if json.loads(line)[0] == call]


def replay(recording: str, calls: str, call: str) -> str:
    """A repeated call gets the next answer, and after the last one that answer again."""
    answers = answers_to(call, recording) or [json.dumps([call, 99, "", "not in the recording"]) + "\n"]
    return answers[min(len(answers_to(call, calls)), len(answers) - 1)]


def ask(real: str, arguments: list[str], call: str) -> str:
    # A replay starts this program very often, and does not need this slow import.
    import subprocess

    command = [real, *arguments]
    files = ""
    if "--namespace default exec " in call and "FAKE_KUBECTL_PODS" in os.environ:
        # No container runs, so a folder for each pod stands for its files.
        files = os.path.join(os.environ["FAKE_KUBECTL_PODS"], arguments[arguments.index("exec") + 1])
        words = arguments[arguments.index("--") + 1 :]
        command = [files + word if word.startswith("/") else word for word in words]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    # A recording is committed, so it must hold no private key. No daemon runs that needs the real one.
    out = RECORDED_KEY if "get secrets aft-cluster-key --output jsonpath" in call else ended.stdout
    return json.dumps([call, ended.returncode, out, ended.stderr.replace(files, "")]) + "\n"


def keep_applied(directory: str, copy: str) -> None:
    with open(copy, "w") as applied:
        for name in sorted(os.listdir(directory)):
            with open(os.path.join(directory, name)) as file:
                applied.write(f"---\n{file.read()}")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

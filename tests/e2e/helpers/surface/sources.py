"""The parts of the surface that the source code and its generated pages name."""

from __future__ import annotations

import re

METRIC = re.compile(
    r'\b(?:counter|gauge|histogram)!?\(\s*"((?:aft|process)_\w+)"((?:,\s*"\w+" => [^,\n]+)*)'
)


def rust(root):
    """The Rust code of the product, without tests."""
    for path in sorted([*root.glob("src/**/*.rs"), *root.glob("crates/**/src/**/*.rs")]):
        if not {"tests", "tests.rs"} & set(path.relative_to(root).parts):
            yield without_tests(path.read_text())


def without_tests(code):
    return re.split(r"^#\[cfg\(test\)\]\nmod \w+ \{", code, flags=re.MULTILINE)[0]


def lines(root):
    for code in rust(root):
        for name, labels in METRIC.findall(code):
            yield f"metric {name}"
            yield from (f"metric {name}{{{label}}}" for label in re.findall(r'"(\w+)" =>', labels))
        of_process = re.findall(r'(?:let name = |\()"(process_\w+)"', code)
        yield from (f"metric {name}" for name in of_process)
        yield from (f"metric {name}" for name in re.findall(r'"(aft_queue_\w+)"', code))
    for path in root.glob("python/aft*/**/*.py"):
        yield from (f"variable {name}" for name in re.findall(r'"(AFT_[A-Z_]+)"', path.read_text()))
        for flag in re.findall(r'(?:add_argument|addoption)\(\s*"(--[\w-]+)"', path.read_text()):
            yield f"python-flag {flag}"
    for path in root.glob("proto/**/*.proto"):
        yield from _proto(path.read_text())
    yield from _in_page(root / "docs/errors.md", "error")
    yield from _in_page(root / "docs/log-events.md", "log-event")
    # The folders below `scripts` are for contributors.
    scripts = [path for path in root.glob("scripts/*") if path.is_file()]
    yield from (f"script {path.relative_to(root)}" for path in scripts)


def _in_page(page, kind):
    """Other tests keep these pages equal to the code."""
    names = re.findall(r"^\| `([\w.]+)` \|", page.read_text(), re.MULTILINE) if page.exists() else []
    return (f"{kind} {name}" for name in names)


def _proto(text):
    text = re.sub(r"//.*", "", text)
    package = re.search(r"^package ([\w.]+);", text, re.MULTILINE)
    for service, body in re.findall(r"^service (\w+) \{(.*?)^\}", text, re.MULTILINE | re.DOTALL):
        prefix = f"{package[1]}.{service}" if package else service
        for method, request, reply in re.findall(r"rpc (\w+) ?\((.*?)\)\s+returns \((.*?)\)", body):
            yield f"grpc {prefix}/{method}({request}) {reply}"
        yield from _fields(text, f"{package[1]}." if package else "")


def _fields(text, prefix):
    for name, body in re.findall(r"^(?:message|enum) (\w+) \{$(.*?)^\}", text, re.MULTILINE | re.DOTALL):
        for field, number in re.findall(r"(\w+) = (\d+)", body):
            yield f"grpc {prefix}{name}.{field} = {number}"

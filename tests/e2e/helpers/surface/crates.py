"""The public items of the crates for users. The scan relies on the layout of rustfmt."""

from __future__ import annotations

import re

from surface.sources import without_tests

CRATES = ("aft-client", "aft-storage")
ITEM = re.compile(
    r"^(?:pub (?:const |async )*(?P<kind>fn|struct|enum|trait|type|const|static) (?P<name>\w+)"
    r"|impl\b(?:<.*?>)? (?P<impl>[^{]+?)\s*(?:where[^{]*)?(?=\{))"
    r"(?P<head>(?:[^{;\[]|\[[^\]]*\])*)(?:;|\{\}|\{$(?P<body>(?s:.*?))^\})",
    re.MULTILINE,
)
# A hidden function serves only our own crates. Without its first word, no other pattern finds it.
HIDDEN = re.compile(r"#\[doc\(hidden\)\]\s+(?:pub )?(?:async )?fn ")
USED_NAME = r"(\w+)\s*(?:,|\}|$)"
METHOD = re.compile(r"^    (pub )?((?:const |async )*fn \w+(?:[^{;\[]|\[[^\]]*\])*)([{;])", re.MULTILINE)


def lines(root):
    for manifest in root.glob("crates/*/Cargo.toml"):
        name = re.search(r'^name = "(.+)"', manifest.read_text(), re.MULTILINE)[1]
        if name in CRATES:
            yield from (f"rust {name} {line}" for line in _of_crate(manifest.with_name("src")))


def _files(source):
    paths = [path for path in source.rglob("*.rs") if "generated" not in path.parts]
    return {
        path: re.sub(
            r"^ *//.*\n", "", HIDDEN.sub("", without_tests(path.read_text())), flags=re.MULTILINE
        )
        for path in paths
    }


def _of_crate(source):
    files = _files(source)
    public = dict(_public_modules(files, source / "lib.rs", "crate"))
    exported = set()
    for path, module in public.items():
        names = {item["name"] for item in ITEM.finditer(files[path]) if item["name"]}
        for used in re.findall(r"^pub use ([^;]+);", files[path], re.MULTILINE):
            names |= set(re.findall(USED_NAME, used))
        yield from (f"{module}::{name}" for name in names)
        exported |= names
    for code in files.values():
        for item in ITEM.finditer(code):
            yield from _of_item(item, exported)
    yield from _of_shared_types(
        source.parents[1] / "messages/client-api/src", [files[path] for path in public]
    )


def _of_shared_types(source, modules):
    """The members of the types that public modules take from `aft-api`."""
    used = re.findall(r"^pub use aft_api::([^;]+);", "\n".join(modules), re.MULTILINE)
    names = {name for one in used for name in re.findall(USED_NAME, one)}
    for code in _files(source).values():
        for item in ITEM.finditer(code):
            yield from _of_item(item, names)


def _public_modules(files, path, name):
    yield path, name
    directory = path.parent if path.name in ("lib.rs", "mod.rs") else path.with_suffix("")
    for module in re.findall(r"^pub mod (\w+);", files[path], re.MULTILINE):
        for found in {directory / f"{module}.rs", directory / module / "mod.rs"} & files.keys():
            yield from _public_modules(files, found, f"{name}::{module}")


def _of_item(item, exported):
    trait, _, owner = (item["impl"] or item["name"]).rpartition(" for ")
    owner, kind, body = re.match(r"\w*", owner)[0], item["kind"], item["body"] or ""
    if owner not in exported:
        return
    if trait:
        yield f"{owner} implements {trait.rpartition('::')[2]}"
    elif kind == "fn":
        yield _signature(f"fn {owner}{item['head']}")
    elif kind == "struct":
        yield from (
            f"{owner}.{field}" for field in re.findall(r"^    pub (\w+: .*),$", body, re.MULTILINE)
        )
    elif kind == "enum":
        yield from (
            f"{owner}::{variant}" for variant in re.findall(r"^    ([A-Z]\w*)", body, re.MULTILINE)
        )
    else:
        methods = (method for is_pub, method, _ in METHOD.findall(body) if is_pub or kind == "trait")
        yield from (f"{owner}: {_signature(method)}" for method in methods)
        yield from (
            f"{owner}::{name}" for name in re.findall(r"^    pub const (\w+):", body, re.MULTILINE)
        )


def _signature(text):
    """A signature on one line, without the names of the parameters."""
    text = re.sub(r"(?<=\() |,? (?=\))|,$", "", " ".join(text.split()))
    return re.sub(r"(?<=[( ])(?:mut )?[a-z_]\w*: |^const |(?<=\()mut ", "", text)

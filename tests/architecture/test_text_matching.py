"""No code decides by the wording of a message, except the table of causes and a few adapters.

A message is `str(error)` or one of `_FIELDS`. The scanner follows it through local variables,
formatting, and the parameters of the functions that it is passed to.
"""

import ast
import gc
import re
from collections.abc import Iterator, Mapping
from functools import cache, cached_property
from pathlib import Path
from typing import Any

import pytest

ROOT = Path(__file__).parents[2]
ADAPTERS = {
    "shoal/model/stored_causes.py": "the table of stored causes",
    "shoal/model/docker_errors.py": "Docker, whose errors have no code",
    "shoal/model/apps/warnings.py:_without_field": "the warnings of 0.8",
    "shoal/model/api/missing_answers.py": "the wire format of a node's missing answer",
    "shoal/model/validate/spec_errors.py:plain_sentence": "Docker's prefix of gRPC errors",
    "agent/backups/files/integrity_program.py:_verdict": "SQLite",
    "agent/backups/files/read_errors.py:_cause_of": "restic",
    "agent/backups/restore_test.py:_fault_of_disk": "restic, and the servers of databases",
    "agent/backups/restore_test.py:_read": "the clients of databases",
    "agent/backups/restore_test.py:blames_repository": "restic",
    "agent/engine/lifecycle/container_start.py:_exit_code": "runc and crun",
    "agent/runtime/oci/oci_program.py:pause": "runc",
    "agent/replication/qemu/file_system.py": "e2fsck and resize2fs",
    "agent/images/trust/policy.py:parse_policy": "msgspec",
    "shoal/common/engine_http/body.py": "msgspec",
    "manager/monitoring/problems/causes.py:_image": "registries",
    "manager/monitoring/problems/causes.py:_is_disk_full": "the kernel, and a task's program",
    "manager/monitoring/problems/destination_faults.py": "S3 stores, and the kernel",
    "manager/store/etcd.py": "etcd",
    "shoal/cli/build/progress.py:_state": "BuildKit",
    "shoal/cli/git_job/fetch.py": "git",
    "shoal/cli/git_job/server.py:git": "git",
    "shoal/cli/git_job/server.py:server_failure": "git",
    "shoal/cli/client/tls.py:connection_failure": "OpenSSL",
    "shoal/common/outbound/http_client.py:failure_reason": "OpenSSL",
    "shoal/common/pki/tls_stream.py:handshake": "OpenSSL",
}
"""Whose text each module or function reads."""
NO_DECISIONS = {
    "it masks or escapes a message": (
        "agent/build/builder/sources/http_sources.py:http_get",
        "manager/access/app_images.py:_check_registry",
        "shoal/cli/apps/progress/display.py:say",
        "shoal/cli/apps/progress/display_text.py:plain_text",
        "shoal/common/error_text.py",
        "shoal/common/masked_text.py",
    ),
    "it only avoids printing the same words twice": (
        "shoal/cli/apps/progress/plain_lines.py:_without_counts",
        "shoal/cli/volumes/replicated_volumes.py:_wait_for",
        "shoal/cli/cluster/progress.py:about",
        "shoal/model/formats/wording.py:with_hint",
    ),
    "it only adds a file and a line to a message that begins with a key path": (
        "shoal/common/compose/source_lines.py",
    ),
    "it rewords advice for users and git jobs that cannot run `docker login`": (
        "shoal/cli/apps/registry_logins.py:with_login_advice",
    ),
    "the field holds a tag, not a message": (
        "manager/apps/plan/placement/member_notices.py:_shared",
        "manager/backup/volumes/catalog.py",
        "manager/api/live/removal_risks.py:_of_volumes",
    ),
}
PERMITTED = {*ADAPTERS, *(place for places in NO_DECISIONS.values() for place in places)}

_LISTS = {"notices", "warnings", "refusals", "steps"}
_FIELDS = {"err", "message", "bare_message", "all_lines", "error", "reason", "moves", "detail"}
_FIELDS |= {"notice", "summary", *_LISTS}
_SEARCHES = {
    *(
        "startswith",
        "endswith",
        "removeprefix",
        "removesuffix",
        "find",
        "rfind",
        "index",
        "count",
    ),
    *("partition", "rpartition", "split", "rsplit", "replace"),
}
_PATTERN_SEARCHES = {
    "match",
    "fullmatch",
    "search",
    "findall",
    "finditer",
    "sub",
    "subn",
    "split",
}
_KEEPS_TEXT = {
    "lower",
    "upper",
    "casefold",
    "strip",
    "lstrip",
    "rstrip",
    "splitlines",
    *_SEARCHES,
}
_ERROR_NAME = re.compile(r"(\w+_)?(error|exception|failure|refusal|cause)")
_READS = re.compile(
    rf"\.({'|'.join(_FIELDS)})\b|\b(str|repr)\([\w.]*(error|exception|failure|refusal|cause)\)"
    r"|^ *except .* as \w+:",
    re.MULTILINE,
)
"""Only functions with such text are scanned at first, which saves most of the time."""
_Function = ast.FunctionDef | ast.AsyncFunctionDef


def _is_wording(node: ast.expr) -> bool:
    """Whether `node` is text with letters in it, a constant, or a collection of these."""
    match node:
        case ast.Constant(value=str(text)):
            return any(character.isalpha() for character in text)
        case ast.Attribute(value=ast.Name(id=owner)) if owner[0].isupper():
            return False  # the member of an enum
        case ast.Attribute(attr="text", value=ast.Call()):
            return True  # a rendered cause
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return name.isupper()
        case ast.Tuple(elts=parts) | ast.List(elts=parts) | ast.Set(elts=parts):
            return any(map(_is_wording, parts))
    return isinstance(node, ast.JoinedStr)


class _Scope:
    """A function, with those of its variables that hold a message."""

    def __init__(self, module: str, function: _Function) -> None:
        self.module, self.function = module, function
        names = [argument.arg for argument in (*function.args.posonlyargs, *function.args.args)]
        self.parameters = [name for name in names if name not in ("self", "cls")]
        self.messages: set[str] = set()

    @cached_property
    def nodes(self) -> list[Any]:
        return list(ast.walk(self.function))

    @cached_property
    def errors(self) -> set[str | None]:
        return {node.name for node in self.nodes if isinstance(node, ast.ExceptHandler)}

    def is_message(self, node: ast.expr | None) -> bool:
        match node:
            case ast.Name(id=name):
                return name in self.messages
            case ast.Attribute(attr=field):
                return field in _FIELDS
            case ast.Call(func=ast.Name(id="str" | "repr"), args=[value]):
                return self._is_error(value) or self.is_message(value)
            case ast.FormattedValue(value=value):
                is_caught = isinstance(value, ast.Name) and value.id in self.errors
                return is_caught or self.is_message(value)
            case ast.Call(func=ast.Attribute(value=value, attr=method)):
                return method in _KEEPS_TEXT and self.is_message(value)
            case ast.Subscript(value=value) | ast.NamedExpr(value=value):
                return self.is_message(value)
            case ast.GeneratorExp(elt=value) | ast.ListComp(elt=value) | ast.SetComp(elt=value):
                return self.is_message(value)
            case ast.BoolOp(values=parts) | ast.JoinedStr(values=parts):
                return any(map(self.is_message, parts))
            case ast.IfExp(body=one, orelse=other) | ast.BinOp(left=one, right=other):
                return self.is_message(one) or self.is_message(other)
        return False

    def _is_error(self, node: ast.expr) -> bool:
        name = getattr(node, "id", None) or getattr(node, "attr", "")
        return name in self.errors or _ERROR_NAME.fullmatch(name) is not None

    def follow_assignments(self) -> None:
        known = -1
        while known < len(self.messages):
            known = len(self.messages)
            for node in self.nodes:
                if isinstance(node, ast.Assign):
                    self._assign(node.targets[0], node.value)
                elif isinstance(node, ast.NamedExpr | ast.AnnAssign):
                    self._assign(node.target, node.value)
                elif isinstance(node, ast.For | ast.comprehension):
                    for value in getattr(node.iter, "elts", [node.iter]):
                        self._assign(node.target, value)

    def _assign(self, target: ast.expr, value: ast.expr | None) -> None:
        if isinstance(target, ast.Tuple) and isinstance(value, ast.Tuple):
            for pair in zip(target.elts, value.elts, strict=False):
                self._assign(*pair)
        elif isinstance(target, ast.Name) and self.is_message(value):
            self.messages.add(target.id)

    def passed_messages(self) -> Iterator[tuple[str, int | str]]:
        """Yield each called function's name, with a position or keyword that gets a message."""
        for call in (node for node in self.nodes if isinstance(node, ast.Call)):
            name = getattr(call.func, "id", None) or getattr(call.func, "attr", "")
            given = [*enumerate(call.args), *((k.arg or "", k.value) for k in call.keywords)]
            yield from ((name, place) for place, value in given if self.is_message(value))

    def is_matching(self, node: ast.AST) -> bool:
        match node:
            case ast.Compare(left=left, ops=[ast.In() | ast.NotIn()], comparators=[right]):
                is_text = self.is_message(right) and getattr(right, "attr", "") not in _LISTS
                return is_text or (self.is_message(left) and _is_wording(right))
            case ast.Compare(left=left, ops=[ast.Eq() | ast.NotEq()], comparators=[right]):
                sides = (left, right)
                return any(map(self.is_message, sides)) and any(map(_is_wording, sides))
            case ast.Match(subject=subject):
                return self.is_message(subject)
            case ast.Subscript(value=table, slice=key):
                return _is_wording(table) and self.is_message(key)
            case ast.Call(
                func=ast.Attribute(value=value, attr=method), args=[first, *_] as args
            ):
                if self.is_message(value):
                    return method in _SEARCHES and not _is_line_end(first)
                if method == "get":
                    return _is_wording(value) and self.is_message(first)
                return method in _PATTERN_SEARCHES and any(map(self.is_message, args))
        return False


def _is_line_end(node: ast.expr) -> bool:
    return isinstance(node, ast.Constant) and node.value == "\n"


class _Module:
    """A module's functions and methods, and the modules from which it imports names."""

    def __init__(self, name: str, source: str) -> None:
        body, lines = ast.parse(source).body, source.splitlines()
        imports = [node for node in body if isinstance(node, ast.ImportFrom) and node.module]
        self.origins = {
            alias.name: f"{node.module.replace('.', '/')}.py"
            for node in imports
            for alias in node.names
        }
        members = (m for node in body if isinstance(node, ast.ClassDef) for m in node.body)
        self.scopes = [_Scope(name, f) for f in (*body, *members) if isinstance(f, _Function)]
        self.readers = [
            scope
            for scope in self.scopes
            if _READS.search(
                "\n".join(lines[scope.function.lineno : scope.function.end_lineno])
            )
        ]


def text_matches(sources: Mapping[str, str]) -> dict[str, list[int]]:
    """Return the lines that match the text of a message, by `module:function`."""
    module = cache(lambda name: _Module(name, sources.get(name, "")))
    readers = (
        module(name).readers for name, source in sources.items() if _READS.search(source)
    )
    unvisited = [scope for scopes in readers for scope in scopes]
    found: dict[str, list[int]] = {}
    while unvisited:
        scope = unvisited.pop()
        scope.follow_assignments()
        if lines := sorted({node.lineno for node in scope.nodes if scope.is_matching(node)}):
            found[f"{scope.module}:{scope.function.name}"] = lines
        for name, place in scope.passed_messages():
            origin = module(module(scope.module).origins.get(name, scope.module))
            for called in (other for other in origin.scopes if other.function.name == name):
                given = (
                    [place] if isinstance(place, str) else called.parameters[place : place + 1]
                )
                if not called.messages.issuperset(given):
                    called.messages.update(given)
                    unvisited.append(called)
    return found


@pytest.fixture(scope="module")
def found() -> dict[str, list[int]]:
    paths = (
        path for top in ("agent", "manager", "shoal") for path in (ROOT / top).rglob("*.py")
    )
    gc.disable()  # collections double the time, and the syntax trees are no garbage
    try:
        return text_matches({str(path.relative_to(ROOT)): path.read_text() for path in paths})
    finally:
        gc.enable()


def _names(place: str) -> set[str]:
    return {place, place.partition(":")[0]}


def test_only_the_table_and_adapters_match_message_text(found) -> None:
    others = {place: lines for place, lines in found.items() if not _names(place) & PERMITTED}
    assert others == {}, "decide by a type: see docs/design/mechanisms.md"


def test_each_permitted_adapter_still_matches_text(found) -> None:
    assert PERMITTED - {name for place in found for name in _names(place)} == set()


@pytest.mark.parametrize(
    "body",
    [
        "return 'full' in task.status.err",
        "return task.status.message.startswith(PREFIX)",
        "return node.message == SILENT",
        "return node.message in (SILENT, 'down')",
        "return ADVICE.get(task.status.err)",
        "return re.match('full', task.status.err)",
        "return _FULL.search(str(error).lower())",
        "text = task.status.err if task else ''; return text.partition(':')",
        "one, text = 1, f'{task.status.err}.'; return text.removeprefix('a')",
        "return any(text.endswith('full') for text in [t.status.err for t in task])",
        "return any('full' in text for text in (task.status.err, 'a'))",
        "return task.reason == Why.AT_ONCE().text",
        "return parse_cause(task.status.err).detail.startswith('full')",
        "return [step for step in task.steps if step.startswith('Warning')]",
        "return is_full(task.status.err)",
        "return is_full(words=task.status.err)",
        "try: run()\n except OSError as why: return 'full' in str(why)",
        "match task.status.err:\n  case 'full': return True",
    ],
)
def test_scanner_finds_text_matching(body: str) -> None:
    source = f"def decide(task):\n {body}\ndef is_full(words):\n return 'full' in words"
    assert text_matches({"decider.py": source})


@pytest.mark.parametrize(
    "body",
    [
        "return task.status.err == previous.status.err",
        "return task.status.err != ''",
        "return risk.message in confirmed",
        "return notice in earlier.notices",
        "return task.name.startswith('web')",
        "return link.reason in (Reason.DATA, Reason.DIRECTORY)",
    ],
)
def test_scanner_permits_comparing_whole_messages_with_each_other(body: str) -> None:
    assert text_matches({"decider.py": f"def decide(task):\n {body}"}) == {}

"""Advice suits its reader, who may have no `docker` command, and may not be an admin."""

import ast
import re
from collections.abc import Iterator

from shoal.common.host.own_files import ROOT

REPLACED = re.compile(r"docker (node (ls|rm|promote|demote|update)|swarm init --force)")
FOR_DOCKER_USERS = {
    "agent/cluster/local_manager.py",
    "manager/nodes/membership/etcd_member.py",
}
"""Their errors answer `docker swarm init`."""


def test_no_message_advises_a_docker_command_that_shoal_has_too() -> None:
    found = set()
    for package in ("agent", "manager", "shoal"):
        for path in (ROOT / package).rglob("*.py"):
            if "docker" not in (source := path.read_text()):
                continue
            nodes = list(ast.walk(ast.parse(source)))
            docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
            texts = (n for n in nodes if isinstance(n, ast.Constant) and n not in docstrings)
            if any(REPLACED.search(str(text.value)) for text in texts):
                found.add(str(path.relative_to(ROOT)))
    assert found == FOR_DOCKER_USERS


FOR_ADMINS = re.compile(
    r"shoal (node (add|activate|drain)|ingress (on|off)|volume (move|replicate|promote)"
    r"|backup schedule|dns add)"
)
READ_BY_DEPLOYERS = (
    "manager/apps",
    "manager/backup/definitions",
    "manager/backup/volume_restore",
    "manager/backup/volumes/restore_targets.py",
    "manager/ingress/certificates/names.py",
    "manager/cluster_objects/service_checks",
    "manager/volumes/replication/notices.py",
    "shoal/model/volumes",
)
"""The code behind the notices and refusals of a deploy and of an app's restore."""
ONLY_FOR_ADMINS = {
    "manager/apps/services/drain_risks.py": "",
    "manager/apps/plan/ingress/ingress_ports.py": "then run `shoal ingress on`",
}
"""By file, a part of the messages that only an admin gets."""


def messages(node: ast.AST) -> Iterator[str]:
    """Yield the strings below a node without docstrings, and each f-string as a whole."""
    match node:
        case ast.Expr(ast.Constant()):
            return
        case ast.Constant(str() as text):
            yield text
        case ast.JoinedStr(parts):
            yield "".join(text for part in parts for text in messages(part))
        case _:
            for child in ast.iter_child_nodes(node):
                yield from messages(child)


def test_advice_to_deployers_says_which_commands_need_an_admin() -> None:
    found = []
    for place in (ROOT / name for name in READ_BY_DEPLOYERS):
        for path in place.rglob("*.py") if place.is_dir() else [place]:
            if not FOR_ADMINS.search(source := path.read_text()):
                continue
            name = str(path.relative_to(ROOT))
            found += (
                f"{name}: {text}"
                for text in messages(ast.parse(source))
                if FOR_ADMINS.search(text) and "admin" not in text
                if name not in ONLY_FOR_ADMINS or ONLY_FOR_ADMINS[name] not in text
            )
    assert found == []

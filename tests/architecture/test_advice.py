"""Advice names the `shoal` command where there is one: a laptop may have no `docker`."""

import ast
import re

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

"""Every route has a row in `shoal/model/access/roles.py`: somebody chose its role."""

import re

from manager.gateway.authorization import find_row
from shoal.model.access.api import Role
from shoal.model.access.roles import TABLE
from tests.badinput.routes import CLUSTER, HOST


def example(pattern: str) -> str:
    return re.sub(r"\{.*?\}", "x", pattern)


def test_every_route_finds_a_row_of_its_own() -> None:
    missing = []
    for entry in (*CLUSTER, *HOST):  # other tests hold these against the routers
        method, path = example(entry.route).split()
        row, _ = find_row(method, path)
        if row not in TABLE or example(row.pattern) != path:
            missing.append(entry.route)
    assert missing == []


def test_no_row_hides_another() -> None:
    assert [
        row for row in TABLE if find_row(row.method, example(row.pattern))[0] is not row
    ] == []


def test_viewers_only_read() -> None:
    rows = [row for row in TABLE if row.role is Role.VIEWER]
    assert {(row.method, row.hijacks) for row in rows} == {("GET", False), ("HEAD", False)}


def test_what_is_not_listed_is_for_admins() -> None:
    assert find_row("GET", "/shoal/v1/new")[0].role is Role.ADMIN

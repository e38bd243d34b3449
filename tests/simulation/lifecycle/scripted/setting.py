"""The apps with which scripted histories begin, and the size of their cluster."""

from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from tests.simulation.lifecycle.owner import Owner
from tests.simulation.lifecycle.project import (
    API,
    WEB,
    with_backend,
)
from tests.simulation.lifecycle.run import History
from tests.simulation.world import Size

Script = Callable[[Owner], Awaitable[None]]

SITE = {"web": WEB}
SHOP = with_backend(SITE, "web", "api", API)
WIKI = {"web": replace(WEB, volume="data", has_check=True, work=1)}
"""A server that migrates its own volume at the first start of each release."""


def history(nodes: int = 1, managers: int = 1) -> Callable[[Script], History]:
    return lambda script: History(script, Size(nodes, managers))

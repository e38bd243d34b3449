"""The leader's requests to the agent of a node that is to reboot."""

from http import HTTPStatus

import msgspec

from manager.agents import agent_http
from manager.agents.connector import AgentConnector
from shoal.common.engine_http.response_parser import parse_error
from shoal.model.api.reboots import RebootCheck, RebootOrder
from shoal.model.api.routes.shoal_routes import MACHINE_REBOOT, MACHINE_REBOOT_CHECK
from shoal.model.errors import FailedPrecondition, Unavailable
from shoal.model.ids import NodeID

_PASSING = (HTTPStatus.FORBIDDEN, HTTPStatus.SERVICE_UNAVAILABLE)
"""An agent answers 403 to a new manager that it has not heard of yet."""


async def ask_obstacle(agents: AgentConnector, node: NodeID) -> str:
    """Return the program that a node's reboot must wait for, or ""."""
    status, body = await agent_http.get(agents, node, MACHINE_REBOOT_CHECK.path())
    if status != HTTPStatus.OK:
        raise Unavailable(parse_error(status, body).message)
    return msgspec.json.decode(body, type=RebootCheck).obstacle


async def send_order(agents: AgentConnector, node: NodeID, boot_id: str) -> None:
    """Have a node end the boot with this ID.

    Raises:
        FailedPrecondition: it refuses.
        Unavailable: it does not respond, or asks for another try.
    """
    content = msgspec.json.encode(RebootOrder(boot_id=boot_id))
    status, body = await agent_http.ask(
        "POST", agents, node, MACHINE_REBOOT.path(), content=content
    )
    if status >= HTTPStatus.BAD_REQUEST:
        kind = Unavailable if status in _PASSING else FailedPrecondition
        raise kind(parse_error(status, body).message)

"""The results of a node's checks of the path that a visitor's request takes."""

from datetime import datetime
from enum import StrEnum

from shoal.model.formats.json_names import SwarmJSON


class PathPart(StrEnum):
    """A part of the path."""

    PEER = "peer"
    """From this node to port 80 or 443 of another node."""
    PORT = "port"
    """From this node's port 80 or 443 to its own Traefik."""
    TRAEFIK = "traefik"
    """Traefik answers."""
    ROUTES = "routes"
    """Traefik has accepted the current routes."""
    TASK = "task"
    """From this node's Traefik to a task."""


class FailedCheck(SwarmJSON, frozen=True, kw_only=True):
    """A check that has failed each time for about a minute.

    Attributes:
        step: a `PathPart`; a later version may send others.
        address: the task's IP address, or the other node's ID.
        is_refused: the last connection was reset, rather than left unanswered.
    """

    step: str
    address: str = ""
    port: int = 0
    is_refused: bool = False
    since: datetime


class IngressReport(SwarmJSON, frozen=True, kw_only=True):
    """`reached_nodes` have accepted this node's last connections to ports 80 and 443."""

    failed: tuple[FailedCheck, ...] = ()
    reached_nodes: tuple[str, ...] = ()


class FirewallFinding(SwarmJSON, frozen=True):
    """What `shoal doctor` says about another firewall, and its advice."""

    says: str
    helps: str
    is_certain: bool = True

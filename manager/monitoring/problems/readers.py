"""Fits a problem's fixes to their reader: to a role, and to the fields that it prints. Pure."""

import re
from collections.abc import Callable

from msgspec.structs import replace

from manager.state.view import View
from shoal.model.access.api import Role
from shoal.model.api.problems import Action, Problem
from shoal.model.apps.names import service_name
from shoal.model.spec.service import ServiceSpec

_COMMANDS = {
    Role.VIEWER: re.compile(
        r"shoal (logs|ps|history|status|(node|volume|dns|git) ls|ingress status)\b"
        r"|docker service (logs|ps)\b"
    ),
    Role.DEPLOYER: re.compile(
        r"mkdir |sudo chown "
        r"|\(?shoal (abort|app|cp|deploy|domain|env|promote|rollback|scale|secret|update)\b"
        r"|shoal git logs|shoal registry login|shoal ingress certificates retry"
        r"|docker (login|service)\b"
    ),
}
"""The commands that need less than an admin, by their first words."""
_HOLDERS = {Role.DEPLOYER: "a deployer", Role.ADMIN: "an admin"}


def role_for(action: Action) -> Role:
    """Return the role that an action needs for an ordinary service."""
    if not action.command:
        return Role.DEPLOYER if action.note or action.request else Role.VIEWER
    roles = [
        next((role for role, start in _COMMANDS.items() if start.match(part)), Role.ADMIN)
        for part in action.command.split(" && ")
    ]
    return max(roles, key=list(Role).index)


def with_roles(
    view: View, problem: Problem, is_privileged: Callable[[ServiceSpec], bool]
) -> Problem:
    """Give each action its role. Only an admin may change a privileged service."""
    edits = (edit for action in problem.actions for edit in action.edits)
    names = {*problem.services, *(service_name(edit.app, edit.service) for edit in edits)}
    services = filter(None, map(view.service_named, names))
    is_guarded = any(is_privileged(service.spec) for service in services)
    actions = []
    for action in problem.actions:
        role = role_for(action)
        is_raised = is_guarded and role is Role.DEPLOYER
        actions.append(replace(action, role=Role.ADMIN if is_raised else role))
    return replace(problem, actions=tuple(actions))


def for_reader(problem: Problem, role: Role) -> Problem:
    """Name the missing role in the label, which every client prints."""
    actions = (
        action
        if role.includes(needed := Role(action.role))
        else replace(action, label=f"{action.label} (ask {_HOLDERS[needed]})")
        for action in problem.actions
    )
    return replace(problem, actions=tuple(actions))


def without_notes(problem: Problem) -> Problem:
    """Put each note into the label or the command, for a client that asks for no notes."""
    return replace(problem, actions=tuple(map(_without_note, problem.actions)))


def _without_note(action: Action) -> Action:
    if action.command:
        note = action.note.removesuffix(".")
        return replace(action, label=f"{action.label} ({note})") if note else action
    # A comment does no harm in a shell.
    return (
        replace(action, command=f"# {action.note or action.label}") if action.lines else action
    )

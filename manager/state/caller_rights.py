"""Ties a rollout or a one-off task to its caller's account, because it outlives the request."""

from manager.state.view import View, with_review_apps
from shoal.model.access.api import Role
from shoal.model.access.audit import Caller
from shoal.model.access.records import SETTINGS_NAME, AppUser, OidcProvider, User, apps_of
from shoal.model.errors import Unauthenticated
from shoal.model.rollouts import AppRollout


def account_of(view: View, caller: Caller) -> str:
    """Return a mark of the caller's account that a later account of its name does not have.

    It is empty for a caller at a host's socket, or with a sign-in link from there.
    """
    if not (caller.role and caller.via):
        return ""
    mark = _mark(_account(view, caller.name))
    if not mark and (caller.is_limited or caller.via != "dashboard"):
        raise Unauthenticated(f"user {caller.name} was removed")
    return mark


def lost_rights(view: View, rollout: AppRollout) -> str:
    """Return why the rollout's caller could no longer start it, or ""."""
    caller = rollout.caller
    what = lost_access(view, caller, rollout.account, rollout.app)
    return what and f"{caller.name}, who started it, {what}; deploy again to finish it"


def lost_access(view: View, caller: Caller, mark: str, app: str) -> str:
    """Return what the caller has lost since `account_of` gave this mark, or ""."""
    if not mark:
        return ""
    account = _account(view, caller.name)
    if _mark(account) != mark:
        return "no longer has access"
    if isinstance(account, User) and not _has_role_of(view, account, caller, app):
        return f"no longer has the role {caller.role}"
    return ""


def _account(view: View, name: str) -> User | OidcProvider | None:
    if name.startswith("oidc:"):
        return view.keyed(OidcProvider, SETTINGS_NAME)
    return view.keyed(AppUser, name) or view.keyed(User, name)


def _mark(account: User | OidcProvider | None) -> str:
    """A user's stamp will not do: it changes with the password or certificate."""
    if isinstance(account, User):
        return account.created_at.isoformat()
    return account.stamp if account is not None else ""


def _has_role_of(view: View, user: User, caller: Caller, app: str) -> bool:
    if not user.role.includes(Role.DEPLOYER if caller.is_limited else Role.ADMIN):
        return False
    return not apps_of(user) or (
        bool(caller.apps) and app in with_review_apps(view, apps_of(user))
    )

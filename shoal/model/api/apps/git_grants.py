"""The request and the response of `/shoal/v1/apps/APP/git/grants`."""

from typing import override

from shoal.model.formats.json_names import FullJSON
from shoal.model.git.grants import Grant


class GrantsChange(FullJSON, frozen=True, kw_only=True):
    """Revokes and adds grants. `username` and `password` are for the logins in `add`."""

    add: tuple[Grant, ...] = ()
    revoke: tuple[Grant, ...] = ()
    revoke_all: bool = False
    username: str = ""
    password: str = ""

    @override
    def __repr__(self) -> str:
        return "GrantsChange()"


class GrantStatus(Grant, frozen=True, kw_only=True):
    """A grant, and what a push can do with it."""

    effect: str


class GrantsStatus(FullJSON, frozen=True, kw_only=True):
    """A source's grants. `lapsed` are those from before a change of its URL or branch."""

    app: str
    url: str
    branch: str
    grants: tuple[GrantStatus, ...] = ()
    lapsed: tuple[Grant, ...] = ()
    notices: tuple[str, ...] = ()

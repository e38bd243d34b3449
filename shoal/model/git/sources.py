"""The stored records of git sources. Pure."""

from datetime import datetime
from shlex import join

from shoal.model.apps.records import Commit
from shoal.model.formats.json_names import FullJSON
from shoal.model.objects import KeyedObject

TOKEN_PREFIX = "git:"  # noqa: S105 - begins a name
"""With an app's name, that of the token which deploys it. No user's name has a colon."""
WEBHOOK_PATH = "/hooks/git/{app}"


class GitSource(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The repository that an app is deployed from, keyed by the app.

    `SourceRequest` explains the settings, and `updated_at` is their last change.

    Attributes:
        branch: empty until a poll has shown the default branch.
        host_keys: the SSH server's pinned keys, each as `TYPE BASE64`.
        sealed: the private key, the HTTPS login and the webhook's key.
        is_restored: paused since `shoal restore`.
        failing_since: the first of the polls that have all failed, and `error` why.
        lacks_branch: the server has answered them, but without `branch`.
    """

    table = "git-source"

    app: str
    url: str
    branch: str = ""
    path: str = ""
    files: tuple[str, ...] = ()
    profiles: tuple[str, ...] = ()
    domains: tuple[str, ...] = ()
    email: str = ""
    review: tuple[str, ...] = ()
    refresh: str = ""
    deploy_key: str = ""
    host_keys: tuple[str, ...] = ()
    ca: str = ""
    sealed: bytes = b""
    is_restored: bool = False
    failing_since: datetime | None = None
    error: str = ""
    is_denied: bool = False
    lacks_branch: bool = False


class StoredRisk(FullJSON, frozen=True, kw_only=True):
    """A `RiskyChange` without its ID, which is in `GitRiskIDs`."""

    kind: str
    service: str
    message: str


class GitBranch(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The newest commit of a branch and the attempt to deploy it, keyed by `app`.

    Attributes:
        app: the app that it deploys: `source`, or one of its review apps.
        state: a `BranchState`.
        attempt: the `RequestId` of its deploy. It stays over temporary failures before its
            rollout.
        is_refresh: the attempt pulls the newest images for a commit that runs.
        confirmed: the risks that an admin has accepted for this commit, by ID or message.
        begun: the version that the attempt's rollout deploys; 0 until that is stored.
        deployed: the last version that has succeeded with this commit, or 0.
        failures: the failed attempts in a row, and `message` the last result.
        had_services: so the user has removed the app if it has none now.
        inputs: a digest of what the project reads from the commit.
        earlier: the last outcome, which stays if this commit has the same `inputs`.
        tried: the ID of the commit whose outcome has stayed in that way.
    """

    table = "git-branch"

    source: str
    app: str
    branch: str
    commit: Commit
    state: str
    attempt: str
    is_refresh: bool = False
    confirmed: tuple[str, ...] = ()
    started: datetime | None = None
    ended: datetime | None = None
    begun: int = 0
    deployed: int = 0
    failures: int = 0
    message: str = ""
    risks: tuple[StoredRisk, ...] = ()
    had_services: bool = False
    inputs: str = ""
    earlier: GitBranch | None = None
    tried: str = ""

    @property
    def is_review(self) -> bool:
        return self.app != self.source

    @property
    def reported(self) -> GitBranch:
        """A failure is reported until a newer commit is known to touch the app."""
        return self.earlier if self.earlier is not None and self.earlier.failures else self

    def command(self, verb: str, *flags: str) -> str:
        """Return a `shoal git` command for this branch."""
        branch = (f"--branch={self.branch}",) if self.is_review else ()
        return join(("shoal", "git", verb, self.source, *branch, *flags))


class GitRiskIDs(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The IDs of the risks that an attempt has ended with, keyed like its `GitBranch`."""

    table = "git-risk-ids"

    attempt: str
    ids: tuple[str, ...]


class GitLog(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The end of the log of a branch's last attempt, keyed like its `GitBranch`."""

    table = "git-log"

    attempt: str
    sealed: bytes

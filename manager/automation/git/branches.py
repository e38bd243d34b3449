"""What the decider, the status and the requests all need to know of branches. Pure."""

from collections.abc import Mapping
from datetime import datetime
from fnmatch import fnmatchcase

from msgspec import Struct, field
from msgspec.structs import replace

from manager.apps.history.history_store import read_history
from manager.apps.history.version_notes import note_of
from manager.state.keyed_changes import delete
from manager.state.view import View
from shoal.model.api.apps.git_sources import RUNNING, BranchState
from shoal.model.apps.records import Commit
from shoal.model.apps.versions import UPDATES, AppVersion
from shoal.model.changes import Change, Delete
from shoal.model.git.jobs import Branches, Failed
from shoal.model.git.sources import GitBranch, GitLog, GitRiskIDs, GitSource

UNFINISHED = (*RUNNING, BranchState.RETRYING)


class Poll(Struct, frozen=True):
    """The leader's last look at a repository.

    Attributes:
        pushed: by branch, when the leader saw it change, or else the time of its commit.
    """

    time: datetime
    result: Branches | Failed
    pushed: Mapping[str, datetime] = field(default_factory=dict)

    def suits(self, source: GitSource) -> bool:
        """A source without a branch needs a poll that has asked for the default one."""
        result = self.result
        return bool(source.branch) or isinstance(result, Failed) or result.default is not None

    @property
    def heads(self) -> dict[str, str]:
        return self.result.heads if isinstance(self.result, Branches) else {}


def branches_of(view: View, app: str) -> list[GitBranch]:
    return [branch for branch in view.all_keyed(GitBranch) if branch.source == app]


def wants_review(source: GitSource, name: str) -> bool:
    return name != source.branch and any(fnmatchcase(name, one) for one in source.review)


def unclaimed(view: View, source: GitSource, poll: Poll) -> list[str]:
    """Return the branches that should have a review app, and have none."""
    known = {branch.branch for branch in branches_of(view, source.app) if branch.is_review}
    return sorted(name for name in poll.heads.keys() - known if wants_review(source, name))


def queued(branch: GitBranch, attempt: str) -> GitBranch:
    """Return the branch with a new attempt, which cancels a running one."""
    return replace(
        branch,
        state=BranchState.QUEUED,
        attempt=attempt,
        started=None,
        ended=None,
        begun=0,
        failures=0,
        message="",
        risks=(),
        tried="",
    )


def with_commit(branch: GitBranch, name: str, commit: str, attempt: str) -> GitBranch:
    """Return the branch with a new commit. An attempt without a rollout has changed nothing."""
    earlier = branch.earlier if branch.state in UNFINISHED else branch
    return replace(
        queued(branch, attempt),
        branch=name,
        commit=Commit(id=commit),
        is_refresh=False,
        confirmed=(),
        deployed=0,
        inputs="",
        earlier=earlier if name == branch.branch else None,
    )


def deletion(view: View, branch: GitBranch) -> tuple[Change, ...]:
    app = branch.app
    return Delete(branch), *delete(view, GitLog, app), *delete(view, GitRiskIDs, app)


def _deployed_commit(view: View, branch: GitBranch, own: AppVersion | None) -> str:
    """A commit that changed nothing has the version of an earlier one."""
    note = note_of(view, own) if own is not None else None
    return note.commit.id if note and note.commit else branch.commit.id


def successor(view: View, branch: GitBranch) -> AppVersion | None:
    """Return the rollback or other release that runs in place of the deployed commit."""
    history = read_history(view, branch.app)
    if not (branch.deployed and history.versions):
        return None
    own, last = history.numbered(branch.deployed), history.last_release_change()
    if any(v.source in UPDATES and v.number > branch.deployed for v in history.versions):
        note = note_of(view, last) if last.source in UPDATES else None
        if note and note.commit and note.commit.id == _deployed_commit(view, branch, own):
            return None  # the commit runs, with newer images
        if last.restores:  # a refresh would bring the update back
            return last
    # Numbers begin anew after a removal.
    if own is None or own.created_at > (branch.ended or branch.updated_at):
        return history.last_release_change()
    is_running = history.release(own) == history.release_of(history.live)
    return None if is_running else history.last_release_change()

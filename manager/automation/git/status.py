"""Describes a source and its branches."""

from collections.abc import Iterator
from datetime import datetime

from msgspec.structs import replace

from manager.apps.history.git_deploys import HIDDEN, is_removed, obstacle
from manager.automation.git.branches import Poll, branches_of, successor, unclaimed
from manager.automation.git.credentials import fingerprint, uses_ssh
from manager.automation.git.decider import failure_of
from manager.automation.git.review_places import ReviewPlaces
from manager.automation.git.settings import NO_DOMAIN
from manager.automation.git.waiting_risks import waiting_risks
from manager.automation.review_apps.claims import settings_of
from manager.state.pauses import why_paused
from manager.state.view import View
from shoal.model.api.apps.git_sources import LIVE, BranchState, BranchStatus, SourceStatus
from shoal.model.apps.records import Commit
from shoal.model.errors import ClusterError, NotFound
from shoal.model.formats.wording import counted
from shoal.model.git.reviews import review_app_name
from shoal.model.git.sources import GitBranch, GitSource
from shoal.model.ingress.routes import urls_of

_WAITING_SHOWN = 20
_WITHOUT_FAILURE = (
    *LIVE,
    BranchState.UNCONFIRMED,
    BranchState.SKIPPED,
    BranchState.ROLLED_BACK,
)
"""The states whose stored message is Shoal's own. A queued branch may keep an earlier one."""


def existing_source(view: View, app: str) -> GitSource:
    if (source := view.keyed(GitSource, app)) is None:
        if (branch := view.keyed(GitBranch, app)) is not None:
            raise NotFound(
                f"{app} is a review app: name its app and branch, as in"
                f" `{branch.command('logs')}`"
            )
        raise NotFound(
            f"app {app} is not deployed from git: `shoal git ls` lists those that are"
        )
    return source


def find_branch(view: View, source: GitSource, name: str) -> GitBranch | None:
    """Return the record of a review branch, or by default of the app's own."""
    app = source.app if name in ("", source.branch) else review_app_name(source.app, name)
    branch = view.keyed(GitBranch, app)
    return branch if branch is not None and branch.source == source.app else None


def source_status(
    view: View, source: GitSource, poll: Poll | None, now: datetime, *, is_viewer: bool
) -> SourceStatus:
    """Without `poll`, which only the leader has, it shows what is stored."""
    failure = failure_of(source, poll) if poll is not None else None
    branches = {
        b.app: branch_status(view, source, b, is_viewer=is_viewer)
        for b in branches_of(view, source.app)
    }
    head = branches.pop(source.app, None)
    waiting = unclaimed(view, source, poll) if poll is not None else []
    more = len(waiting) - _WAITING_SHOWN
    is_ssh = uses_ssh(source)
    return SourceStatus(
        app=source.app,
        url=source.url,
        branch=source.branch,
        path=source.path,
        files=source.files,
        profiles=source.profiles,
        domains=tuple(domain for domain in source.domains if domain != NO_DOMAIN),
        review=source.review,
        review_limit=settings_of(view, source.app).limit,
        review_domain=settings_of(view, source.app).domain,
        refresh=source.refresh,
        deploy_key=source.deploy_key if is_ssh else "",
        host_keys=tuple(map(fingerprint, source.host_keys)),
        paused=why_paused(view, source),
        polled=poll.time if poll is not None else None,
        error=failure.message if failure is not None else source.error,
        is_denied=source.is_denied,
        head=head,
        reviews=(
            *sorted(branches.values(), key=lambda status: status.branch),
            *(_waiting(view, source, poll, now) if poll else ()),
        ),
        notices=(f"{counted(more, 'more review app')} would match.",) if more > 0 else (),
    )


def branch_status(
    view: View, source: GitSource, branch: GitBranch, *, is_viewer: bool
) -> BranchStatus:
    state, message = _outcome(view, source, branch, is_viewer=is_viewer)
    urls = {
        url for service in view.services_of_app(branch.app) for url in urls_of(service.spec)
    }
    return BranchStatus(
        branch=branch.branch,
        app=branch.app,
        state=state,
        commit=branch.commit,
        message=message,
        risks=waiting_risks(view, branch) if state == BranchState.UNCONFIRMED else (),
        urls=tuple(sorted(urls)),
        attempt=branch.attempt,
        started=branch.started,
        ended=branch.ended,
    )


def _outcome(
    view: View, source: GitSource, branch: GitBranch, *, is_viewer: bool
) -> tuple[str, str]:
    """Return the state and its message. What the user has done since is not stored."""
    if branch.state == BranchState.QUEUED or is_removed(view, branch):
        if why := obstacle(view, branch) or why_paused(view, source):
            return BranchState.SKIPPED, why
        if source.error and not (branch.is_review and source.lacks_branch):
            return BranchState.RETRYING, source.error
    if branch.state in LIVE and (other := successor(view, branch)) is not None:
        again = f"`{branch.command('sync')}` or a push that changes it deploys it again"
        if other.restores:
            return BranchState.ROLLED_BACK, f"rolled back to version {other.restores}; {again}"
        return (
            BranchState.SKIPPED,
            f"replaced by version {other.number} ({other.source}); {again}",
        )
    if branch.state == BranchState.DEPLOYING:
        return branch.state, ""
    is_hidden = is_viewer and branch.message and branch.state not in _WITHOUT_FAILURE
    return branch.state, f"the reason is {HIDDEN}" if is_hidden else branch.message


def _waiting(
    view: View, source: GitSource, poll: Poll, now: datetime
) -> Iterator[BranchStatus]:
    places = ReviewPlaces(view, source, poll)
    for name in places.waiting[:_WAITING_SHOWN]:
        status = BranchStatus(
            branch=name,
            app=review_app_name(source.app, name),
            state=BranchState.QUEUED,
            commit=Commit(id=poll.heads[name]),
        )
        try:
            places.claim(name, now)
        except ClusterError as error:
            status = replace(status, state=BranchState.WAITING, message=str(error))
        yield status

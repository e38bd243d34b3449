"""How a deploy from git differs from a user's: when it waits, and what it may do. Pure."""

from manager.apps.history.versions import followed_version, running_rollout
from manager.state.running_commands import Activity, obstacle_to
from manager.state.view import View, is_stopped
from shoal.model.access.audit import Caller
from shoal.model.api.problems import OF_GIT
from shoal.model.errors import Unavailable
from shoal.model.git.reviews import ReviewApp
from shoal.model.git.sources import TOKEN_PREFIX, GitBranch, GitSource
from shoal.model.rollouts import CommandKind

HIDDEN = "hidden from viewers, because it is a deploy from git"
"""What viewers get in place of the reason and the output of a failed deploy from git.

These may quote the repository, such as a `RUN` line, and viewers cannot read its files.
"""
HIDDEN_REASON = f"The reason is {HIDDEN}."


def is_of_commit(problem_id: str) -> bool:
    """Whether a problem is that of a commit's deploy, whose reason viewers do not get."""
    return problem_id.startswith(OF_GIT) and not problem_id.endswith("/source")


def is_from_git(caller: Caller) -> bool:
    return bool(caller.apps) and caller.name.startswith(TOKEN_PREFIX)


def consented_email(view: View, app: str) -> str | None:
    """Return the email with which a source's deploy turns the ingress on; None without one."""
    branch = view.keyed(GitBranch, app)
    source = view.keyed(GitSource, branch.source) if branch is not None else None
    return source.email if source is not None else None


def is_removed(view: View, branch: GitBranch) -> bool:
    """Whether the user has removed the app that a branch deploys."""
    review = view.keyed(ReviewApp, branch.app)
    if branch.is_review and (review is None or review.is_ending):
        return True
    is_empty = not (view.services_of_app(branch.app) or running_rollout(view, branch.app))
    return branch.had_services and is_empty


def removal_note(view: View, app: str) -> str:
    """Return what the removal of an app means for its source; "" without one."""
    if (branch := view.keyed(GitBranch, app)) is None:
        return ""
    note = f"its git source, which deploys it again only after `{branch.command('sync')}`"
    return note if branch.is_review else f"{note}; `{branch.command('rm')}` removes that"


def obstacle(view: View, branch: GitBranch) -> str:
    """Return what the user has done that a deploy of this branch must not undo, or ""."""
    app = branch.app
    if is_removed(view, branch):
        return f"{app} was removed: `{branch.command('sync')}` deploys it again"
    activity = obstacle_to(view, app, CommandKind.FROM_GIT)
    if activity is Activity.DEPLOYING_CANARY and (rollout := running_rollout(view, app)):
        return (
            f"version {rollout.app_version} of {app} is held as a canary or preview: the commit"
            f" follows after `shoal promote {app}` or `shoal abort {app}`"
        )
    if activity is not None:
        return f"{app} is being {activity}, and gets the commit afterwards"
    services = view.services_of_app(app)
    stopped = {service.spec.name for service in services if is_stopped(view, service)}
    if services and len(stopped) == len(services):
        return f"{app} is stopped, and gets the commit after `shoal app start {app}`"
    return ""


def check_wanted(view: View, app: str, request_id: str) -> None:
    """Hold back a job's request that a change has overtaken. The job repeats it meanwhile."""
    branch = view.keyed(GitBranch, app)
    if branch is None or branch.attempt != request_id:
        raise Unavailable("this deploy from git was cancelled")
    if followed_version(view, app, request_id):
        raise Unavailable("an earlier request has begun this deploy")
    if why := obstacle(view, branch):
        raise Unavailable(why)

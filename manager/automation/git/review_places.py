"""Decides which branches get a review app, and what one keeps without its branch. Pure."""

from datetime import datetime
from shlex import join

from msgspec.structs import replace

from manager.automation.git.branches import Poll, deletion, unclaimed
from manager.automation.git.settings import check_branch
from manager.automation.review_apps.claims import claim, settings_of
from manager.state.view import View, reviews_of
from shoal.model.changes import Change, Update
from shoal.model.errors import AlreadyExists, FailedPrecondition
from shoal.model.git.reviews import LIFETIME, ReviewApp, review_app_name
from shoal.model.git.sources import GitBranch, GitSource


class ReviewPlaces:
    """The branches of a source that wait for a review app.

    Attributes:
        waiting: first those whose review app exists already, then the newest.
        competing: those that need a place, if they would leave none for the next branch.
        undated: the competing ones whose time the poll lacks.
    """

    def __init__(self, view: View, source: GitSource, poll: Poll) -> None:
        self._view, self._source, self._poll = view, source, poll
        placed = {r.name for r in reviews_of(view, source.app) if not r.is_ending}
        self.waiting = sorted(
            unclaimed(view, source, poll),
            key=lambda name: (name in placed, poll.pushed.get(name, poll.time)),
            reverse=True,
        )
        new = set(self.waiting) - placed
        is_full = len(placed) + len(new) >= settings_of(view, source.app).limit
        self.competing = new if is_full else set()
        self.undated = self.competing - poll.pushed.keys()

    def claim(self, name: str, now: datetime) -> tuple[Change, ...]:
        """Return the changes that give a branch its review app, or raise why it must wait."""
        view, app = self._view, self._source.app
        check_branch(name)
        is_old = now - self._poll.pushed.get(name, now) > LIFETIME
        if is_old and name in self.competing and name not in self._source.review:
            command = join(("shoal", "git", "sync", app, f"--branch={name}"))
            raise FailedPrecondition(
                f"the branch has had no commit for {LIFETIME.days} days, so newer ones get the"
                f" review apps: push to it, or run `{command}`"
            )
        if view.keyed(GitSource, own_name := review_app_name(app, name)) is not None:
            raise AlreadyExists(f"an app with a source of its own has the name {own_name}")
        return claim(view, app, name, now, by_source=True)


def expiring(view: View, branch: GitBranch, now: datetime) -> tuple[Change, ...]:
    """Return the changes that stop following a branch, and give its review app an expiry."""
    review = view.keyed(ReviewApp, branch.app)
    if review is None or review.is_ending:
        return deletion(view, branch)
    return *deletion(view, branch), Update(replace(review, expires=now + LIFETIME))

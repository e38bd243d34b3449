"""The bodies of the routes of git sources.

GET    /shoal/v1/git                     a list of SourceStatus
GET    /shoal/v1/apps/APP/git            SourceStatus
PUT    /shoal/v1/apps/APP/git            SourceRequest -> SourceStatus; adds or changes it
DELETE /shoal/v1/apps/APP/git            SourceStatus; the app keeps running
POST   /shoal/v1/apps/APP/git/sync       SyncRequest -> SourceStatus, after a new poll
POST   /shoal/v1/apps/APP/git/wake       asks for a poll, as the webhook does
GET    /shoal/v1/apps/APP/git/log        lines of LogEvent; `?branch=B`, `?follow=1`
"""

from datetime import datetime
from enum import StrEnum

from shoal.model.apps.records import Commit
from shoal.model.apps.risks import RiskyChange
from shoal.model.formats.json_names import FullJSON


class SourceRequest(FullJSON, frozen=True, kw_only=True):
    """A source's settings. For an existing source, None keeps a setting and "" clears it.

    Attributes:
        branch: by default the repository's default branch.
        domains: as for `shoal deploy --domain`.
        email: for certificates, if the ingress has to be turned on.
        review: patterns of the branches that get a review app.
        refresh: a schedule on which the deployed commit gets the newest images of its tags.
        token: for HTTPS, with `username`.
        host_key: a fingerprint or a public key that the SSH server must have.
        ca: PEM certificates to trust for HTTPS.
        only_new: refuse if the app has a source.
    """

    url: str
    branch: str | None = None
    path: str | None = None
    files: tuple[str, ...] | None = None
    profiles: tuple[str, ...] | None = None
    domains: tuple[str, ...] | None = None
    email: str = ""
    review: tuple[str, ...] | None = None
    review_domain: str | None = None
    review_limit: int | None = None
    refresh: str | None = None
    username: str | None = None
    token: str | None = None
    host_key: str = ""
    ca: str | None = None
    only_new: bool = False


class SyncRequest(FullJSON, frozen=True, kw_only=True):
    """Polls now, ends a pause, and tries a branch's newest commit again.

    Attributes:
        branch: that of a review app; by default the app's own.
        commit: refuse if the newest commit is another one.
        confirmed: the risky changes that the admin accepts, by ID, kind or message.
    """

    branch: str = ""
    commit: str = ""
    confirmed: tuple[str, ...] = ()


class BranchState(StrEnum):
    """What has become of a branch's newest commit. Later releases may add values."""

    QUEUED = "queued"
    DEPLOYING = "deploying"
    RETRYING = "retrying"
    DEPLOYED = "deployed"
    UNCHANGED = "unchanged"
    FAILED = "failed"
    UNCONFIRMED = "unconfirmed"
    ROLLED_BACK = "rolled back"
    SKIPPED = "skipped"
    WAITING = "waiting"
    """It has no review app yet, as when the app has as many as it may."""


RUNNING = (BranchState.QUEUED, BranchState.DEPLOYING)
"""The states in which an attempt is about to begin, or under way."""
LIVE = (BranchState.DEPLOYED, BranchState.UNCHANGED)
"""The states in which the app runs the commit."""


class BranchStatus(FullJSON, frozen=True, kw_only=True):
    """The newest commit of the app's branch, or of a review app's.

    Attributes:
        app: the app that it deploys.
        state: a `BranchState`; `message` says why, and what to do.
        commit: it has only its ID until it is fetched.
        attempt: identifies the deploy, and so its log.
    """

    branch: str
    app: str
    state: str
    commit: Commit
    message: str = ""
    risks: tuple[RiskyChange, ...] = ()
    urls: tuple[str, ...] = ()
    attempt: str = ""
    started: datetime | None = None
    ended: datetime | None = None


class SourceStatus(FullJSON, frozen=True, kw_only=True):
    """An app's git source.

    Attributes:
        branch: empty until the default branch is known.
        deploy_key: the public key to add at the git server.
        host_keys: the fingerprints of the pinned keys.
        webhook_url: only for admins.
        paused: "paused until" and a command; empty if it is not paused.
        polled: the time of the last poll.
        error: why that poll failed.
        is_denied: it failed because the server refuses the credential.
        head: None until the branch has been seen.
    """

    app: str
    url: str
    branch: str = ""
    path: str = ""
    files: tuple[str, ...] = ()
    profiles: tuple[str, ...] = ()
    domains: tuple[str, ...] = ()
    review: tuple[str, ...] = ()
    review_domain: str = ""
    review_limit: int = 0
    refresh: str = ""
    deploy_key: str = ""
    host_keys: tuple[str, ...] = ()
    webhook_url: str = ""
    paused: str = ""
    polled: datetime | None = None
    error: str = ""
    is_denied: bool = False
    head: BranchStatus | None = None
    reviews: tuple[BranchStatus, ...] = ()
    notices: tuple[str, ...] = ()


class LogEvent(FullJSON, frozen=True, kw_only=True):
    """Lines of a deploy's log; an empty event keeps the connection alive.

    Attributes:
        restarts: the deploy has begun again, and the earlier lines are void.
        status: in the last event. With `follow`, the deploy has then ended.
    """

    lines: tuple[str, ...] = ()
    restarts: bool = False
    status: BranchStatus | None = None

"""An admin's changes of sources: adding or changing one, `sync`, and removing one."""

import asyncio
from collections.abc import Collection
from datetime import datetime
from functools import partial
from typing import NamedTuple

import msgspec
from cryptography import x509
from msgspec.structs import replace

from manager.agents.git_jobs import RunGitJob
from manager.apps.api_views.app import app_status
from manager.apps.history.git_deploys import is_removed
from manager.automation.git.branches import (
    Poll,
    branches_of,
    deletion,
    queued,
    successor,
    wants_review,
)
from manager.automation.git.credentials import (
    Credentials,
    credentials_of,
    expected_fingerprints,
    has_key_for,
    new_deploy_key,
    pinned_keys,
    remote_of,
    uses_ssh,
)
from manager.automation.git.decider import failure_of
from manager.automation.git.grants import following
from manager.automation.git.jobs import answer_of
from manager.automation.git.review_places import expiring
from manager.automation.git.settings import check_app, with_settings
from manager.automation.git.status import existing_source, find_branch
from manager.automation.git.urls import Location, parse_url, url_hint
from manager.automation.git.waiting_risks import waiting_risks
from manager.automation.review_apps.claims import configure, settings_of
from manager.automation.review_apps.values import ReviewValues
from manager.cluster_objects.operations import ClusterOperations
from manager.state.keyed_changes import put
from manager.state.pauses import GIT_SOURCES, why_paused
from manager.state.view import reviews_of
from shoal.common.clock import Clock
from shoal.common.random_values import random_bytes
from shoal.model.api.apps.git_sources import (
    LIVE,
    RUNNING,
    BranchState,
    SourceRequest,
    SyncRequest,
)
from shoal.model.apps.risks import RiskyChange
from shoal.model.backups.take_over import UNTIL_TAKE_OVER
from shoal.model.changes import Change, Delete, Group, Update
from shoal.model.errors import AlreadyExists, Conflict, FailedPrecondition, InvalidArgument
from shoal.model.formats.wording import counted, utc_text
from shoal.model.git.forges import login_advice
from shoal.model.git.jobs import (
    Branches,
    Failed,
    GitJob,
    HostKeys,
    ListBranches,
    Remote,
    ScanHostKeys,
)
from shoal.model.git.reviews import DOMAIN_OPTION, LIFETIME, ReviewApp, parse_review_domain
from shoal.model.git.sources import GitBranch, GitSource

_MAX_LOGIN = 4 << 10
_MAX_CA = 64 << 10

Notices = tuple[str, ...]


class _Found(NamedTuple):
    """What `put` prepares before its write. `new_key` is for a source that lacks one."""

    where: Location
    new_key: tuple[str, str]
    host_keys: tuple[str, ...] = ()
    branches: Collection[str] = ()


class SourceRequests:
    """Writes what admins ask for. The leader's controller does the rest."""

    def __init__(self, operations: ClusterOperations, clock: Clock, run_job: RunGitJob) -> None:
        self._operations = operations
        self._memory, self._sealer = operations.memory, operations.sealer
        self._clock = clock
        self._run_job = run_job

    async def put(self, app: str, request: SourceRequest) -> Notices:
        """Add or change a source."""
        check_app(app)
        where = parse_url(request.url)
        found = _Found(where, await asyncio.to_thread(new_deploy_key, app, where.server))
        self._setting(app, request, found)  # refuses a request before any server is asked
        host_keys = await self._host_keys(app, where, expected_fingerprints(request.host_key))
        found = found._replace(host_keys=host_keys)
        found = found._replace(branches=await self._probe(self._wanted(app, request, found)[0]))
        return await self._operations.writer.write(partial(self._setting, app, request, found))

    async def _probe(self, source: GitSource) -> Collection[str]:
        """Refuse a URL, login or branch that would break a source. Return the branches seen.

        A source that fails already can be corrected step by step.
        """
        stored = self._memory.keyed(GitSource, source.app)
        remote = remote_of(self._sealer, source)
        if stored is None or stored.failing_since or why_paused(self._memory, stored):
            return ()
        if (remote_of(self._sealer, stored), stored.branch) == (remote, source.branch):
            return ()
        job = GitJob(remote, ListBranches(with_default=not source.branch))
        poll = Poll(self._clock.now(), await answer_of(self._run_job, job, Branches))
        failure = failure_of(source, poll)
        if failure is None or (failure.is_denied and uses_ssh(source)):  # the key is added next
            return poll.heads
        advice = f" Check the URL and the token. {login_advice(source.url)}" * failure.is_denied
        raise FailedPrecondition(
            f"nothing was changed, and {source.app} is still deployed from {stored.url}:"
            f" {failure.message}.{advice}".rstrip(". ")
        )

    async def _host_keys(
        self, app: str, where: Location, expected: set[str]
    ) -> tuple[str, ...]:
        """Only `--host-key` replaces the keys that any source has pinned for a server."""
        if where.server.scheme != "ssh":
            if expected:
                raise InvalidArgument("a host key is for SSH").with_option(
                    "CA", "--ca", "trust an HTTPS server"
                )
            return ()
        known = sorted(self._memory.all_keyed(GitSource), key=lambda other: other.app != app)
        for other in () if expected else known:
            if parse_url(other.url).server == where.server:
                return other.host_keys
        scan = GitJob(Remote(url=where.url), ScanHostKeys())
        if isinstance(result := await answer_of(self._run_job, scan, HostKeys), Failed):
            why = "; ".join(filter(None, (result.message, url_hint(where.url))))
            raise FailedPrecondition(
                f"nothing was changed, since {where.server.host} has shown no SSH key: {why}"
            )
        return pinned_keys(result.keys, expected)

    def _wanted(
        self, app: str, request: SourceRequest, found: _Found
    ) -> tuple[GitSource, Notices]:
        view, now = self._memory, self._clock.now()
        if (review := view.keyed(ReviewApp, app)) is not None:
            raise InvalidArgument(f"{app} is a review app: add the source to {review.app}")
        if (stored := view.keyed(GitSource, app)) is not None and request.only_new:
            raise AlreadyExists(f"app {app} is already deployed from {stored.url}")
        before = stored or GitSource(id=GitSource.id_for(app), created_at=now, app=app, url="")
        source, notices = self._with_access(with_settings(before, request, now), request, found)
        source = replace(source, host_keys=found.host_keys)
        if (source.url, source.branch) != (before.url, before.branch):
            source = replace(source, failing_since=None, error="", lacks_branch=False)
        if before.url not in ("", source.url):
            notices += (f"Until now, {app} was deployed from {before.url}.",)
        return source, notices

    def _setting(
        self, app: str, request: SourceRequest, found: _Found
    ) -> tuple[Group, Notices]:
        view, now = self._memory, self._clock.now()
        source, notices = self._wanted(app, request, found)
        stored = view.keyed(GitSource, app)
        changes = [put(view, replace(source, updated_at=now))] if source != stored else []
        if changes:
            of_grants, lapses = following(view, app, replace(source, updated_at=now))
            changes, notices = [*changes, *of_grants], notices + lapses
        domain = old_domain = settings_of(view, app).domain
        if (typed := request.review_domain) is not None:
            domain = typed and parse_review_domain(typed)
        if (typed, request.review_limit) != (None, None):
            changes.append(configure(view, app, now, domain=typed, limit=request.review_limit))
        if source.review and not domain:
            raise InvalidArgument(
                "review apps need a domain below which they are served, such as"
                " review.example.com"
            ).with_option(*DOMAIN_OPTION, "set it")
        before = stored or source
        for branch in branches_of(view, app):
            # A branch that another repository lacks was not deleted.
            is_missing = source.url != before.url and branch.branch not in found.branches
            if branch.is_review and (is_missing or not wants_review(source, branch.branch)):
                changes += expiring(view, branch, now)
                notices += () if is_removed(view, branch) else (_expiry_notice(branch, now),)
            elif _is_other_release(before, source) or (
                branch.is_review and domain != old_domain
            ):
                again = queued(branch, self._operations.ids.new())
                changes.append(
                    Update(replace(again, is_refresh=False, confirmed=(), earlier=None))
                )
        return Group(tuple(changes), "git source set"), notices

    def _with_access(
        self, source: GitSource, request: SourceRequest, found: _Found
    ) -> tuple[GitSource, Notices]:
        """Return the source with its URL and login. A stored token stays with its server."""
        where = found.where
        stored = credentials_of(self._sealer, source) if source.sealed else None
        own, notices = stored or Credentials(webhook=random_bytes(24).hex()), Notices()
        if source.url and parse_url(source.url).server != where.server:
            if (own.username or own.password) and not (request.token or where.password):
                notices = ("The stored token was for another server, and is deleted.",)
            own = replace(own, username="", password="")
        own = _with_login(own, request, where)
        if where.server.scheme == "ssh" and not has_key_for(source, where.server):
            private_key, public_key = self._shared_key(where) or found.new_key
            own, source = (
                replace(own, private_key=private_key),
                replace(source, deploy_key=public_key),
            )
        if own != stored:
            source = replace(
                source, sealed=self._sealer.seal(msgspec.json.encode(own), source.id)
            )
        ca = source.ca if request.ca is None else _checked_ca(request.ca, where)
        return replace(source, url=where.url, ca=ca), notices

    def _shared_key(self, where: Location) -> tuple[str, str] | None:
        """The apps of one repository share a key, so it is added and polled with only once."""
        for other in self._memory.all_keyed(GitSource):
            if other.url == where.url and has_key_for(other, where.server):
                return credentials_of(self._sealer, other).private_key, other.deploy_key
        return None

    async def resume(self, app: str) -> None:
        """End the pause after a restore."""

        def decide() -> tuple[Group, None]:
            source = existing_source(self._memory, app)
            if GIT_SOURCES.holds(self._memory):
                raise FailedPrecondition(
                    f"the old cluster may still run, so this source is {UNTIL_TAKE_OVER}"
                )
            changes = (
                (Update(replace(source, is_restored=False)),) if source.is_restored else ()
            )
            return Group(changes, "git source resumed"), None

        await self._operations.writer.write(decide)

    async def retry(self, app: str, request: SyncRequest) -> bool:
        """Try a branch's newest commit again, unless it runs. Return whether it is tried."""
        risks = await self._operations.writer.write(partial(self._retrying, app, request))
        if risks is not None:
            accepted = "; ".join(f"accepted: {risk.message}" for risk in risks[:3])
            detail = "; ".join(filter(None, (request.branch, accepted)))
            await self._operations.writer.record(GitSource.table, "sync", app, detail)
        return risks is not None

    def _retrying(
        self, app: str, request: SyncRequest
    ) -> tuple[Group, list[RiskyChange] | None]:
        """Return the changes and the accepted risks; None if the commit is not tried."""
        view = self._memory
        if (branch := find_branch(view, existing_source(view, app), request.branch)) is None:
            return Group(()), None
        if not branch.commit.id.startswith(request.commit):
            raise Conflict(
                f"the newest commit of {branch.branch} is now {branch.commit.id[:7]}: see"
                f" `shoal git ls {app}`"
            )
        review = view.keyed(ReviewApp, branch.app)
        if branch.is_review and (review is None or review.is_ending):
            return Group(deletion(view, branch), "git sync"), []  # it is then found anew
        is_gone, last = is_removed(view, branch), branch.earlier or branch
        is_replaced = is_gone or successor(view, last) is not None
        is_live = last.state in LIVE and not (is_replaced or self._needs_deploy(branch.app))
        is_coming = last.state in RUNNING and not is_gone
        if (is_live or is_coming) and branch.state != BranchState.RETRYING:
            return Group(()), None
        accepted = [
            risk
            for risk in waiting_risks(view, branch)
            if risk.is_among(request.confirmed) or risk.kind in request.confirmed
        ]
        confirmed = tuple(risk.confirmation for risk in accepted)
        if branch.begun:  # only its backup has failed, so the plan's risks stay accepted
            confirmed = (*branch.confirmed, *confirmed)
        is_retrying = branch.state == BranchState.RETRYING and not branch.begun
        again = replace(
            queued(branch, branch.attempt if is_retrying else self._operations.ids.new()),
            is_refresh=branch.is_refresh and not is_replaced,
            confirmed=confirmed if branch.risks else branch.confirmed,
            had_services=False,
            earlier=branch.earlier if is_live else None,
        )
        return Group((Update(again),), "git sync"), accepted

    def _needs_deploy(self, app: str) -> bool:
        """Whether a service is down, as without its image, or review values are newer."""
        review = self._memory.keyed(ReviewApp, app)
        if review and ReviewValues(self._operations, review, self._clock.now()).are_outdated:
            return True
        status = app_status(self._memory, app, self._operations.me)
        return any(service.down for service in status.services)

    async def remove(self, app: str) -> Notices:
        """Remove a source. Its app stays, and so do its review apps until they expire."""

        def decide() -> tuple[Group, Notices]:
            view, expires = self._memory, self._clock.now() + LIFETIME
            changes: list[Change] = [Delete(existing_source(view, app))]
            changes += (change for b in branches_of(view, app) for change in deletion(view, b))
            kept = [r for r in reviews_of(view, app) if r.expires is None and not r.is_ending]
            changes += (Update(replace(review, expires=expires)) for review in kept)
            notice = (
                f"{counted(len(kept), 'review app')} will be removed with all data at"
                f" {utc_text(expires)}, or earlier by `shoal app rm NAME`."
            )
            of_grants, notices = following(view, app, None)
            notices += (notice,) if kept else ()
            return Group((*changes, *of_grants), "git source removed"), notices

        return await self._operations.writer.write(decide)


def _is_other_release(old: GitSource, new: GitSource) -> bool:
    """Whether the new settings make another release of the same commit."""
    fields = ("path", "files", "profiles", "domains")
    return any(getattr(old, name) != getattr(new, name) for name in fields)


def _expiry_notice(branch: GitBranch, now: datetime) -> str:
    return (
        f"The review app of {branch.branch} will be removed with its data at"
        f" {utc_text(now + LIFETIME)}, unless the source follows that branch again."
        f" `shoal app rm {branch.app}` deletes it now."
    )


def _with_login(own: Credentials, request: SourceRequest, where: Location) -> Credentials:
    username = where.username or own.username if request.username is None else request.username
    password = where.password or own.password if request.token is None else request.token
    if request.token == "" and not request.username:
        username = ""  # it may be the token
    username, password = username.strip(), password.strip()
    if len(username + password) > _MAX_LOGIN or not (username + password).isprintable():
        raise InvalidArgument(
            f"the user name and the token must be one line, of at most {_MAX_LOGIN} characters"
        )
    if ":" in username:
        reason = "it cannot have a colon: give the token separately"
        raise InvalidArgument(reason).with_option("Username", "--username")
    if (username or password) and where.server.scheme != "https":
        raise InvalidArgument(
            "SSH logs in with a deploy key: a token needs the repository's https:// URL"
            if where.server.scheme == "ssh"
            else f"{where.server.scheme}:// would expose the login: use https:// or SSH"
        )
    return replace(own, username=username, password=password)


def _checked_ca(pem: str, where: Location) -> str:
    if not pem.strip():
        return ""
    if where.server.scheme != "https":
        raise InvalidArgument("it is for https:// URLs").with_option("CA", "--ca")
    try:
        if len(pem) > _MAX_CA or "PRIVATE KEY" in pem:
            raise ValueError("not only certificates")  # noqa: TRY301
        x509.load_pem_x509_certificates(pem.encode())
    except ValueError as error:
        raise InvalidArgument(
            f"give only PEM certificates, of at most {_MAX_CA >> 10} KiB"
        ).with_option("CA", "--ca") from error
    return pem

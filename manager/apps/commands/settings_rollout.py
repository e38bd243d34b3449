"""Stores a change of an app's settings, and rolls it out as a new version."""

from collections.abc import Awaitable, Callable
from datetime import timedelta

from msgspec.structs import replace

from manager.apps.commands.deployer import Deployer
from manager.apps.intents.target import StoreChange, settings_target
from manager.apps.records.versions import current_specs, settled, stored_versions
from manager.apps.rollout.following import Follower
from manager.apps.rollout.progress import Send
from manager.apps.status.app import app_status
from manager.control.operations import Operations
from manager.view import View
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import Clock
from shoal.model.api.app_settings import SettingsChange
from shoal.model.api.apps import DeployEvent, Verdict
from shoal.model.apps.versions import (
    EDIT,
    ENGINE_API,
    SHOAL_DEPLOY,
    SHOAL_DOMAIN,
    AppVersion,
    VersionState,
)
from shoal.model.changes import Change, Group
from shoal.model.errors import ClusterError, Conflict
from shoal.model.rollouts import AppRollout

Verify = Callable[[Send, Verdict, list[str]], Awaitable[None]]
"""Checks that the given services respond, and sends the verdict."""

_DEPLOY_PATIENCE = timedelta(minutes=10)
"""After this time, an older manager's unfinished deploy is taken to have lost its client."""


class SettingsRollout:
    """One change of an app's settings: `begin` stores it or refuses it, and `run` reports."""

    def __init__(
        self,
        operations: Operations,
        clock: Clock,
        deployer: Deployer,
        app: str,
        source: str,
        options: SettingsChange,
    ) -> None:
        self._operations = operations
        self._view = operations.memory
        self._clock = clock
        self._deployer = deployer
        self._app = app
        self._source = source
        self._options = options
        self._rollout: Follower | None = None
        self._is_changed = False
        self._removed_domains: frozenset[str] = frozenset()
        self._ingress_email: str | None = None

    async def begin(
        self,
        change: StoreChange,
        removed_domains: frozenset[str] = frozenset(),
        ingress_email: str | None = None,
    ) -> None:
        """Write the change, in one transaction with the version that it causes."""
        self._removed_domains, self._ingress_email = removed_domains, ingress_email

        def checked(view: View) -> list[Change]:
            changes = list(change(view))
            self._is_changed = bool(changes)
            return changes

        await self._operations.barrier.wait()
        if self._options.no_deploy or not self._view.services_of_app(self._app):
            reason = f"settings of {self._app}"
            write = self._operations.writer.write(
                lambda: (Group(tuple(checked(self._view)), reason), None)
            )
            await uninterrupted(write)
        else:
            await self._begin_rollout(checked)

    async def _begin_rollout(self, change: StoreChange) -> None:
        def after_deploys(view: View) -> list[Change]:
            self._check_no_deploy(view)
            return list(change(view))

        target = settings_target(self._app, self._source, after_deploys)
        target = replace(
            target,
            confirmed=self._options.confirmed,
            removed_domains=self._removed_domains,
            canary=self._options.canary,
            request_id="" if self._rollout else self._options.request_id,
            ingress_email=self._ingress_email,
        )
        self._rollout = await self._deployer.begin(target, self._options.timeout)

    def _check_no_deploy(self, view: View) -> None:
        """Refuse to supersede a deploy that has services left to write."""
        rollout, versions = view.keyed(AppRollout, self._app), stored_versions(view, self._app)
        if rollout is not None and rollout.is_running:  # Engine API changes do not end it
            versions = [
                version for version in versions if version.number <= rollout.app_version
            ]
        for last in versions[-1:]:
            if _is_of_settings(last) or last.services == current_specs(view, self._app):
                return
            advice = ""
            if rollout is not None and rollout.app_version == last.number:
                if rollout.is_held:
                    advice = (
                        f"run `shoal promote {self._app}` or `shoal abort {self._app}` first"
                    )
                elif rollout.is_running:
                    advice = (
                        "try again when that has ended, or add --no-deploy and deploy again"
                    )
            elif (
                settled(view, last).state is VersionState.UNFINISHED
                and self._clock.now() < last.updated_at + _DEPLOY_PATIENCE
            ):
                advice = (
                    "try again when that has ended. If it was interrupted, add --no-deploy and"
                    " deploy again"
                )
            if advice:
                raise Conflict(
                    f"version {last.number} of {self._app} is still being deployed: {advice}"
                )

    async def run(self, send: Send, verify: Verify | None = None, checked: str = "") -> None:
        """Send the rollout's events, and the verdict last.

        The service `checked` is verified even if nothing changes.
        """
        while (rollout := self._rollout) is not None and rollout.has_work:
            verdict = await _without_verdict(rollout, send)
            if verdict.succeeded:
                report = self._reporter(send)
                if verify is None or verdict.is_held:
                    return await report(DeployEvent(verdict=verdict))
                return await verify(report, verdict, rollout.names)
            if verdict.failures or not await self._join_newer_change(rollout.version):
                return await self._reporter(send)(DeployEvent(verdict=verdict))
        for notice in self._rollout.notices if self._rollout is not None else ():
            await send(DeployEvent(notice=notice))
        if verify is not None and checked:
            return await verify(
                send, replace(self._verdict_without_rollout(), changed=False), [checked]
            )
        return await send(DeployEvent(verdict=self._verdict_without_rollout()))

    async def _join_newer_change(self, number: int) -> bool:
        """Follow the change of settings that has superseded this one, and so includes it."""
        newest = stored_versions(self._view, self._app)[-1:]
        if not newest or newest[0].number == number or not _is_of_settings(newest[0]):
            return False
        rollout = self._view.keyed(AppRollout, self._app)
        if rollout is not None and rollout.app_version == newest[0].number:
            self._rollout = self._deployer.follow(self._app)
            return True
        try:
            await self._begin_rollout(lambda _: ())
        except ClusterError:  # the verdict already says that this rollout has stopped
            return False
        return True

    def _reporter(self, send: Send) -> Send:
        async def report(event: DeployEvent) -> None:
            if event.verdict is not None and not event.verdict.succeeded:
                outcome = event.verdict.summary.partition("; run `shoal rollback")[0]
                is_domain = self._source == SHOAL_DOMAIN
                summary = (
                    f"{outcome}. The change stays stored, and each deploy and"
                    " rollback applies it: correct it, or "
                    + (
                        "see `shoal domain ls`"
                        if is_domain
                        else "try again with `shoal env apply`"
                    )
                )
                event = DeployEvent(verdict=replace(event.verdict, summary=summary))
            await send(event)

        return report

    def _verdict_without_rollout(self) -> Verdict:
        status = app_status(self._view, self._app, self._operations.me)
        if not status.services:
            summary = f"Stored for {self._app}; its first deploy applies it"
        elif self._options.no_deploy:
            summary = f"Stored for {self._app}; `shoal env apply` or a deploy applies it"
        else:
            summary = f"Stored for {self._app}; no service has to restart"
        if not self._is_changed:
            summary = f"No changes: the settings of {self._app} are as they were"
        return Verdict(succeeded=True, changed=self._is_changed, summary=summary, status=status)


def _is_of_settings(version: AppVersion) -> bool:
    return not version.restores and version.source not in (SHOAL_DEPLOY, EDIT, ENGINE_API)


async def _without_verdict(rollout: Follower, send: Send) -> Verdict:
    """Run a rollout and send its events, except the verdict, which is returned."""
    verdicts: list[Verdict] = []

    async def forward(event: DeployEvent) -> None:
        if event.verdict is None:
            await send(event)
        else:
            verdicts.append(event.verdict)

    await rollout.run(forward)
    return verdicts[0]

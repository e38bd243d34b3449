"""Stores a change of an app's settings, and rolls it out as a new version."""

from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from manager.apps.api_views.app import app_status
from manager.apps.commands.deployer import Deployer
from manager.apps.commands.plan_writer import Announce, unheard
from manager.apps.desired_state.failed_values import judged_history
from manager.apps.history.history_store import history_changes
from manager.apps.intents.kinds import ChangeDomains, ChangeSettings, ChangeValues
from manager.apps.intents.transitions import storing_settings
from manager.apps.rollout.following import Follower
from manager.apps.rollout.reporting.progress import Send
from manager.apps.rollout.working_urls import urls_still_broken
from manager.cluster_objects.operations import ClusterOperations
from manager.state.view import View
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.model.api.apps.deploys import DeployEvent, Verdict
from shoal.model.api.apps.settings import SecretsChange, SettingsChange, VariablesChange
from shoal.model.apps.warnings import WarningKind, warning_notices
from shoal.model.changes import Change, Group
from shoal.model.git.reviews import SCOPE_SUFFIX
from shoal.model.stored_causes import Why, parse_cause

Verify = Callable[[Send, Verdict], Awaitable[None]]
"""Checks that services respond, and sends the verdict."""


class SettingsRollout:
    """One change of an app's settings: `begin` stores it or refuses it, and `run` reports."""

    def __init__(
        self,
        operations: ClusterOperations,
        deployer: Deployer,
        intent: ChangeSettings,
        options: SettingsChange,
    ) -> None:
        self._operations = operations
        self._view = operations.memory
        self._deployer = deployer
        self._app = intent.app.name
        self._intent = intent
        self._options = options
        self._rollout: Follower | None = None
        self._is_changed = False
        self._warnings: list[str] = []

    async def begin(self, announce: Announce = unheard) -> None:
        """Write the change, in one transaction with the version that it causes."""

        def checked(view: View) -> list[Change]:
            changes = list(self._intent.change(view))
            self._is_changed = bool(changes)
            return changes

        options, view, sealer = self._options, self._view, self._operations.sealer
        intent = replace(
            self._intent,
            change=checked,
            confirmed=options.confirmed,
            canary=options.canary,
            request_id=options.request_id,
        )

        def only_stored() -> tuple[Group, None]:
            history = judged_history(view, sealer, self._app)
            changes, _, history = storing_settings(view, sealer, intent, history)
            changes = (*changes, *history_changes(view, history))
            return Group(changes, f"settings of {self._app}"), None

        await self._operations.barrier.wait()
        if options.no_deploy or not view.services_of_app(self._app):
            if isinstance(self._intent, ChangeValues):
                self._warnings = await self._deployer.password_warnings(self._intent)
            await uninterrupted(self._operations.writer.write(only_stored))
        else:
            self._rollout = await self._deployer.begin(intent, options.timeout, announce)

    async def run(self, send: Send, verify: Verify | None = None) -> None:
        """Send the rollout's events, and the verdict last.

        `verify` runs only if nothing changes, because a rollout makes its own check.
        """
        if (rollout := self._rollout) is not None and rollout.has_work:
            return await rollout.run(self._reporter(send))
        passwords = warning_notices(self._warnings, WarningKind.PASSWORD)
        for notice in rollout.notices if rollout else passwords:
            await send(DeployEvent.of(notice))
        is_repeated = rollout is not None and not (
            self._is_changed or self._options.canary.skip
        )
        if is_repeated and (urls := await urls_still_broken(self._operations, self._app)):
            verdict = self._verdict_without_rollout()
            summary = (
                f"{verdict.summary}, but an earlier change has broken {', '.join(urls)}."
                f" Correct or undo that change: see `shoal history {self._app}`"
            )
            verdict = replace(verdict, succeeded=False, summary=summary)
            return await send(DeployEvent(verdict=verdict))
        if verify is not None:
            return await verify(send, replace(self._verdict_without_rollout(), changed=False))
        return await send(DeployEvent(verdict=self._verdict_without_rollout()))

    def _reporter(self, send: Send) -> Send:
        async def report(event: DeployEvent) -> None:
            if event.verdict is not None and not event.verdict.succeeded:
                outcome = event.verdict.summary
                if parse_cause(outcome).kind is Why.UNANSWERED:  # without its own advice
                    outcome = Why.UNANSWERED(self._app).text
                advice = "apply it again (`shoal env apply`)"
                if isinstance(self._intent, ChangeDomains):
                    advice = "see `shoal domain ls`"
                summary = f"{outcome}. The change stays stored: correct it, or {advice}"
                event = DeployEvent(verdict=replace(event.verdict, summary=summary))
            await send(event)

        return report

    def _verdict_without_rollout(self) -> Verdict:
        status = app_status(self._view, self._app, self._operations.me)
        is_removal = _only_removes(self._options)
        done = "Removed from" if is_removal else "Stored for"
        if self._app.endswith(SCOPE_SUFFIX):
            app = self._app.removesuffix(SCOPE_SUFFIX)
            summary = f"{done} the review apps of {app}; the next deploy of each applies it"
        elif not status.services and is_removal:
            summary = f"{done} {self._app}, which is not deployed"
        elif not status.services:
            summary = f"{done} {self._app}; its first deploy applies it"
        elif self._options.no_deploy:
            summary = f"{done} {self._app}; deploy, or apply it (`shoal env apply`)"
        else:
            summary = f"{done} {self._app}; no service has to restart"
        if not self._is_changed:
            summary = f"No changes: the settings of {self._app} are as they were"
        return Verdict(succeeded=True, changed=self._is_changed, summary=summary, status=status)


def _only_removes(change: SettingsChange) -> bool:
    if isinstance(change, VariablesChange):
        return bool(change.unset) and not (change.set or change.dotenv)
    return isinstance(change, SecretsChange) and bool(change.remove) and not change.set

"""The end of `shoal cluster create --from`: images, volumes and apps, and what is left to do.

The managers keep the progress, so a repeated command continues, and replaces no data.
"""

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from shoal.cli.apps.progress.cluster_copies import showing_copies
from shoal.cli.apps.progress.display import Display
from shoal.cli.apps.remote_cluster import RemoteCluster
from shoal.cli.backup.after_restore import about_dns, about_tokens, about_webhooks
from shoal.cli.backup.restore_progress import poll_restore
from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.cli.cluster.from_backup import read_status
from shoal.cli.cluster.take_over import describe_paused, take_over, take_over_status
from shoal.cli.confirmation import confirm, has_terminal
from shoal.cli.consent import Confirmed, asking_again, confirming
from shoal.cli.ingress.floating_ip import floating_status
from shoal.cli.volumes.replicated_volumes import carry_out
from shoal.common.deploy_checks.dns_advice import await_address_checks
from shoal.common.error_text import printable
from shoal.model.api.apps.deploys import Progress
from shoal.model.api.replicated_volumes import ReplicateRequest
from shoal.model.api.routes import shoal_routes
from shoal.model.api.volume_backups import RestoreState, RestoreStatus, app_command
from shoal.model.backups.recreation import (
    LaterApps,
    LaterDefinition,
    LostDataRequest,
    LostDataRestore,
    Origin,
    RecreationStatus,
    StartRequest,
)
from shoal.model.backups.take_over import TAKE_OVER_COMMAND
from shoal.model.errors import ClusterError, FailedPrecondition, Internal
from shoal.model.formats.wording import utc_text
from shoal.model.ingress.floating_ip import FLOATING_SERVICE
from shoal.model.ingress.traefik_source import PROXY_SERVICE
from shoal.model.stored_causes import Why, parse_cause

_STATUS = "shoal status"
_APPS_AT_ONCE = 4
_HEAD_START_SECONDS = 5.0
"""How long services with volumes start alone. They may need the app's others to get ready."""


class RecreatedApps:
    """Brings the apps of a recreated cluster back, through one of its managers."""

    def __init__(self, client: Client, display: Display) -> None:
        self._client = client
        self._display = display
        self._errors = defaultdict[str, list[str]](list)
        self._remarks: list[str] = []
        self._without_definition: dict[str, str] = {}
        self._obstacles: list[str] = []
        self._newer: list[str] = []
        self._held: set[str] = set()
        self._turns = asyncio.Semaphore(_APPS_AT_ONCE)

    async def run(self, origin: Origin) -> RecreationStatus:
        """Return the status once nothing more happens by itself."""
        await self._post(shoal_routes.RECREATION_CONTINUE.path(), origin)
        await self._use_later_definitions()
        status = await self._status(follower := Follower(_STATUS))
        with_data, waiting = status.awaited_data, {*status.awaited_images, *status.awaited_data}
        waiting -= self._without_definition.keys()
        self._held = {*waiting, *self._without_definition}
        await self._start()
        async with (
            showing_copies(self._client, display=self._display),
            asyncio.TaskGroup() as group,
        ):
            tasks: list[asyncio.Task[None]] = []
            # The leader fetches the images by itself, and reports a failure.
            while waiting or not all(task.done() for task in tasks):
                for app in sorted(waiting):
                    if app in status.awaited_images:
                        self._show(app, "Fetching", "its images")
                        continue
                    waiting.remove(app)
                    work = self._restore(app) if app in with_data else self._start(app)
                    tasks.append(group.create_task(work, name=app))
                status = await self._status(follower)
        for volume in (await self._status(Follower(_STATUS))).to_replicate:
            await self._replicate(volume)
        return await self._wait_for_services()

    async def _use_later_definitions(self) -> None:
        """Replace outdated apps before they get data that a later release has written."""
        path = shoal_routes.RECREATION_LATER_APPS.path()
        try:
            later = await Follower().ask(self._client.get, path, LaterApps)
        except ClusterError as error:
            self._obstacles.append(
                f"Apps that were deployed after this backup are unknown: {error}"
            )
            return
        # Changed apps come first: they may have given a port or a domain to a new one.
        for app in (*later.changed, *later.apps):
            self._show(app, "Fetching", "its newer definition")
            try:
                await self._use_definition(app)
            except ClusterError as error:
                self._without_definition[app] = str(error)

    async def _use_definition(self, app: str) -> None:
        path, request = shoal_routes.RECREATION_DEFINITION.path(), LostDataRequest(app=app)
        used = await Follower().repeat(
            lambda: self._client.call("POST", path, LaterDefinition, body=request)
        )
        self._obstacles += used.obstacles
        self._remarks += used.remarks
        if used.defined_at is not None:
            self._newer.append(
                f"App {app} has its newer definition of {utc_text(used.defined_at)}."
            )

    async def _start(self, *apps: str) -> None:
        """Start these apps' stopped services, and those of all that wait for nothing."""
        self._held.difference_update(apps)
        request = StartRequest(except_apps=tuple(self._held), in_order=True)
        await self._post(shoal_routes.RECREATION_START.path(), request)

    async def _post(self, path: str, body: object) -> None:
        await Follower().repeat(lambda: self._client.send("POST", path, body=body))

    async def _status(self, follower: Follower) -> RecreationStatus:
        if (status := await follower.poll(read_status, self._client)) is None:
            raise Internal(f"{self._client.url} does not know the backup that it was made from")
        if held := [service for service in status.services if service.is_held]:
            await self._start()
        for app in sorted({service.app for service in held}.difference(status.awaited_data)):
            self._show(app, "Starting", _awaited(status, app))
        return status

    def _show(self, app: str, state: str, detail: str = "", **outcome: bool) -> None:
        row = Progress(kind="app", name=app, state=state, detail=detail, **outcome)
        self._display.update(row)

    async def _restore(self, app: str) -> None:
        """Restore an app's volumes. A failure is kept for the report, and stops no other."""
        path, request = shoal_routes.RECREATION_RESTORE.path(), LostDataRequest(app=app)
        try:
            async with self._turns:
                self._show(app, "Finding", "the backups of its volumes")
                begun = await Follower().repeat(
                    lambda: self._client.call("POST", path, LostDataRestore, body=request)
                )
                self._errors[app] += begun.left_out
                self._remarks += (f"Warning: {caution}." for caution in begun.cautions)
                if begun.restore is not None:
                    await self._follow(begun.restore)
            for text in begun.restored:
                self._display.note(f"Restored volume {text}")
        except ClusterError as error:
            self._errors[app].append(f"the restore of its volumes failed: {error}")
            self._display.note(printable(f"The restore of {app} has failed: {error}"))
        await self._start(app)

    async def _follow(self, status: RestoreStatus) -> None:
        app, swapped_at, follower = status.app, 0.0, Follower(_STATUS)
        while status.state is RestoreState.RUNNING:
            self._show(app, "Restoring", status.steps[-1] if status.steps else "its volumes")
            if not status.has_replaced_data:
                swapped_at = follower.waited
            elif app in self._held and follower.waited - swapped_at > _HEAD_START_SECONDS:
                await self._start(app)
            status = await poll_restore(self._client, status, follower)
        self._remarks += (
            step for step in status.steps if parse_cause(step).kind is Why.WARNING
        )
        # A service may have failed without a held one. All are judged once they have started.
        if status.state is RestoreState.FAILED and not status.has_replaced_data:
            raise FailedPrecondition(status.error)

    async def _replicate(self, volume: str) -> None:
        """Give a volume its second copy again. With one, its app runs too."""
        request = ReplicateRequest(volumes=(volume,))
        try:
            self._display.note(f"Replicating volume {volume}")
            await carry_out(self._client, shoal_routes.REPLICATED_VOLUME_CONVERT, request)
        except ClusterError as error:
            self._remarks.append(f"Volume {volume} could not be replicated: {error}")

    async def _wait_for_services(self) -> RecreationStatus:
        follower = Follower(_STATUS)
        while True:
            status = await self._status(follower)
            late = [service for service in status.services if not service.is_ready]
            is_over = all(service.is_stuck for service in late)
            for app in sorted(_apps_of(status)):
                own = ", ".join(s.name for s in late if app == (s.app or s.name))
                if not own:
                    self._show(app, "Running", done=True)
                elif is_over:
                    self._show(app, "Error", own, failed=True)
                else:
                    self._show(app, "Starting", _awaited(status, app))
            if is_over:
                return status

    async def conclude(self, status: RecreationStatus, *, takes_over: bool) -> int:
        """Print what runs and what is left to do, offer the take-over; return the exit code."""
        late = [service for service in status.services if not service.is_ready]
        client, ask = self._client, Follower().ask
        obstacles = [
            *self._obstacles,
            *(
                f"App {app} was deployed or changed after this backup, and that definition is"
                f" not restored: {why.rstrip('.')}. To use its project instead, run"
                f" `{app_command('restore', app)}` if it has volumes, and `shoal deploy`."
                for app, why in self._without_definition.items()
            ),
            *(f"{app}: {text}" for app in status.awaited_data for text in self._errors[app]),
            *status.obstacles,
            *(f"Service {s.name} does not run: {s.reason or 'it has no task'}" for s in late),
        ]
        failing = {
            *self._without_definition,
            *status.awaited_data,
            *(s.app or s.name for s in late),
        }
        running = sorted(_apps_of(status) - failing)
        print(f"Its state is that of the backup of {utc_text(status.backup_taken_at)}.")
        for line in self._newer:
            print(printable(line))
        print(printable(f"Running: {', '.join(running) or 'nothing'}"))
        _print_list("Not working yet", obstacles)
        cluster = RemoteCluster(client)
        ingress = await await_address_checks(cluster, await cluster.ingress())
        remarks = [
            *about_dns(ingress, await ask(floating_status, client)),
            *await ask(about_tokens, client),
            *await ask(about_webhooks, client),
            *self._remarks,
            *status.remarks,
        ]
        _print_list("Left to do", remarks)
        await asking_again(
            partial(self._offer_take_over, is_complete=not obstacles, takes_over=takes_over)
        )
        if obstacles:
            raise FailedPrecondition(
                "the cluster exists, but not all apps run with their data. Fix what is listed"
                " under `Not working yet`, and run this command again: it restores only what"
                " is missing"
            )
        return 0

    async def _offer_take_over(self, *, is_complete: bool, takes_over: bool) -> None:
        status = await Follower().ask(take_over_status, self._client)
        if not (paused := describe_paused(status)):
            return
        shown: Confirmed = ()
        print("", *paused, sep="\n", flush=True)
        if is_complete and not takes_over and has_terminal():
            with suppress(FailedPrecondition):
                await confirm(
                    (), "Is the old cluster gone for good, so that this one takes over?"
                )
                takes_over, shown = True, confirming(status.confirmations)
        if is_complete and takes_over:
            await Follower().ask(take_over, self._client, shown)
            print("This cluster has taken over: nothing is paused any more.")
        else:
            why = "It has not taken over, because not all apps run. " if takes_over else ""
            print(f"{why}Once the old cluster is gone for good, run `{TAKE_OVER_COMMAND}`.")


def _awaited(status: RecreationStatus, app: str) -> str:
    """Say what the app waits for: a service that has been started, if there is one."""
    late = (s for s in status.services if not s.is_ready and app == (s.app or s.name))
    first = min(late, key=lambda service: (service.is_held, service.is_stuck))
    return f"{first.name}: {first.reason}" if first.reason else first.name


def _apps_of(status: RecreationStatus) -> set[str]:
    """A service outside of apps counts as one, unless it is Shoal's own."""
    return {service.app or service.name for service in status.services} - {
        PROXY_SERVICE,
        FLOATING_SERVICE,
    }


def _print_list(title: str, lines: Sequence[str]) -> None:
    if lines:
        print(f"\n{title}:", *(f"- {printable(line)}" for line in lines), sep="\n", flush=True)

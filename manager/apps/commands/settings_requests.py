"""Checks a request to change variables or secrets, and says which services it reaches."""

import asyncio
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from manager.apps.api_views.running_values import running_values
from manager.apps.api_views.settings import Reach, SettingsListing
from manager.apps.compose.app_spec import AppSpec
from manager.apps.files.admin_only_stand_ins import withheld_from_caller, withheld_variables
from manager.apps.history.settings import VARIABLE, Entry, SettingKey, present, read_settings
from manager.apps.intents.kinds import ChangeValues, StoreChange
from manager.apps.intents.settings import SettingsChanges, imported_variables
from manager.cluster_objects.operations import ClusterOperations
from manager.store.draft import Draft
from manager.store.tables import tables_of
from shoal.common.clock import Clock
from shoal.common.engine_http.callers import (
    caller_apps,
    caller_is_limited,
    caller_sees,
    current_caller,
)
from shoal.model.access.privileges import refuse
from shoal.model.api.apps.settings import SecretsChange, Setting, SettingsList, VariablesChange
from shoal.model.apps.settings import (
    check_app_name,
    label_notice,
    withheld_error,
    withheld_value,
)
from shoal.model.apps.versions import SHOAL_ENV, SHOAL_SECRET, app_of, short_name
from shoal.model.apps.warnings import Note, warning_notices
from shoal.model.errors import Conflict, InvalidArgument, NotFound, PermissionDenied
from shoal.model.formats.wording import did_you_mean, first_names
from shoal.model.git.reviews import SCOPE_SUFFIX

_NAMED = 10
_AUDITED = 50
_MAY_POINT = (
    "the copied values may point to production, such as the database, mail server or payment"
    " account of {source}. Before you deploy {app}, check them with `shoal env ls --reveal"
    " --app {app}`, and change them with `shoal env set KEY=VALUE --no-deploy --app {app}`"
)
_CHOOSE_SERVICE = "choose a service for it (`--service SERVICE`)"


class CheckedChange(Struct, frozen=True, kw_only=True):
    """A valid change, with the notices for its user and the names for the audit log."""

    change: StoreChange
    notices: tuple[Note, ...]
    set_names: tuple[str, ...]
    removed_names: tuple[str, ...]

    def intent(self, app: str, kind: str) -> ChangeValues:
        """A change that names nothing is `shoal env apply`, which retries all failed values."""
        keys = frozenset(
            SettingKey(kind, name) for name in (*self.set_names, *self.removed_names)
        )
        return ChangeValues(
            app=AppSpec(name=app, services={}),
            change=self.change,
            command=SHOAL_ENV if kind == VARIABLE else SHOAL_SECRET,
            retried=keys or None,
        )


class SettingsRequests:
    """The current caller's requests about one app's variables and secrets.

    With `is_new`, the caller is creating the app, so its name is no mistake for another one.
    """

    def __init__(
        self, operations: ClusterOperations, clock: Clock, app: str, *, is_new: bool = False
    ) -> None:
        check_app_name(app.removesuffix(SCOPE_SUFFIX))
        self._operations = operations
        self._view = operations.memory
        self._app = app
        self._clock = clock
        self._is_new = is_new
        self._changes = SettingsChanges(operations, app, current_caller(), clock.now())

    async def listing(self, change: StoreChange = lambda _: ()) -> SettingsListing:
        """Return the app's settings as they would be after a change."""
        await self._operations.barrier.wait()
        objects = self._view.objects()

        def build() -> SettingsListing:
            draft = Draft(tables_of(objects))
            draft.apply(change(draft))
            return SettingsListing(draft, self._operations.sealer, self._app)

        return await asyncio.to_thread(build)

    async def listed(self, *, with_values: bool) -> SettingsList:
        """Return the settings, with a stand-in for each value that the caller may not read."""
        found = await asyncio.to_thread((await self.listing()).all, with_values=with_values)
        if not with_values:
            return found
        withheld = (await withheld_from_caller(self._operations, self._app)).names
        variables = (
            replace(setting, value=withheld_value(setting.name))
            if setting.name in withheld and setting.value
            else setting
            for setting in found.variables
        )
        running = (
            value for value in await self._running_values(found) if value.name not in withheld
        )
        return replace(found, variables=tuple(variables), running=tuple(running))

    async def _running_values(self, found: SettingsList) -> list[Setting]:
        if not (failed := {setting.name for setting in found.variables if setting.failed}):
            return []
        view = await asyncio.to_thread(tables_of, self._view.objects())
        values = running_values(view, self._operations.sealer, self._app, failed)
        return await asyncio.to_thread(list, values)

    async def of_variables(self, request: VariablesChange) -> CheckedChange:
        await self._operations.barrier.wait()
        if request.copy_from:
            return await self._of_copy(request)
        stored = read_settings(self._view, self._operations.sealer, self._app).values
        withheld = (await withheld_from_caller(self._operations, self._app)).names
        stored = {name: value for name, value in stored.items() if name not in withheld}
        imported, skipped = await asyncio.to_thread(imported_variables, request, stored)
        request = replace(request, set={**imported, **request.set})
        for name in (
            name for name, text in request.set.items() if text == withheld_value(name)
        ):
            raise InvalidArgument(
                f"the value for {name} is the stand-in that deployers see: leave {name} out, or"
                " give its real value"
            )
        change = partial(self._changes.of_variables, request)
        return await self._checked(request, change, skipped)

    async def _checked(
        self, request: VariablesChange, change: StoreChange, skipped: Sequence[str] = ()
    ) -> CheckedChange:
        stored = read_settings(self._view, self._operations.sealer, self._app).values
        withheld = (await withheld_from_caller(self._operations, self._app)).names
        listing = await self.listing(change)
        names = (*request.set, *request.unset)
        reaches = await asyncio.to_thread(lambda: {n: listing.of_variable(n) for n in names})
        await self._check_role("variable", reaches, request.services)
        if refused := withheld.intersection(names):
            raise withheld_error(min(refused))
        if caller_is_limited() and not caller_apps():  # such a deployer changes no secret
            values = listing.settings.values
            for name in (name for name in names if values.get(name) != stored.get(name)):
                secrets = (f"the secret {key}" for key in reaches[name].secrets)
                refuse(f"the variable {name} fills", secrets)
        notices = [
            *self._variable_notices(request, reaches),
            *_use_notices({name: reaches[name] for name in request.set}),
        ]
        if skipped:
            notices.append(
                f"not imported: {_names(skipped)}; a name needs a value, and settings of"
                " Compose itself stay in the shell or in .env"
            )
        return CheckedChange(
            change=change,
            notices=tuple(notices),
            set_names=tuple(request.set),
            removed_names=request.unset,
        )

    async def _of_copy(self, request: VariablesChange) -> CheckedChange:
        app, source = self._app, request.copy_from
        if request.set or request.unset or request.dotenv or request.services:
            raise InvalidArgument("CopyFrom cannot be combined with other changes")
        if not request.no_deploy:
            raise InvalidArgument("CopyFrom needs NoDeploy: check the copied values first")
        if source == app:
            raise InvalidArgument(
                f"{app} is both source and target: name the target with --app"
            )
        if not caller_sees(source):
            raise PermissionDenied(
                f"copying needs rights to both apps: ask an admin for {source}"
            )
        of_source = SettingsRequests(self._operations, self._clock, source)
        entries, hidden, secrets = await of_source.copyable()
        own = read_settings(self._view, self._operations.sealer, app).values
        copies = {name: entry for name, entry in entries.items() if name not in own}
        request = replace(request, set={name: entry.value for name, entry in copies.items()})
        checked = await self._checked(request, partial(self._changes.of_copies, copies))
        lists = {
            f"Copied from {source}": copies.keys(),
            f"Not copied, because {app} has its own value": entries.keys() - copies.keys(),
            "Not copied, because they are withheld or fill a secret": hidden,
            f"Secrets are not copied; use `shoal secret set NAME --app {app}` for": secrets,
        }
        notices: list[Note] = [
            f"{text}: {', '.join(sorted(names))}" for text, names in lists.items() if names
        ]
        if copies:
            await self._operations.writer.record("variable", "reveal", source, f"copy to {app}")
            notices += warning_notices([_MAY_POINT.format(source=source, app=app)])
        return replace(checked, notices=tuple(notices))

    async def copyable(self) -> tuple[dict[str, Entry], set[str], set[str]]:
        """Return the variables that may be copied, and the names of the others and of secrets.

        An admin copies no withheld variable either: the other app's deployers could read it.
        """
        listing = await self.listing()
        entries = present(listing.settings.variables)
        secrets = set(listing.settings.secret_names)
        if not entries:
            hint = self._similar_app()
            raise NotFound(
                f"app {self._app} has no stored variables to copy"
                + (f": {hint}" if hint else "")
            )
        withheld = (await withheld_variables(self._operations, self._view, self._app)).names
        hidden = await asyncio.to_thread(
            lambda: {n for n in entries if n in withheld or listing.of_variable(n).secrets}
        )
        return {n: entry for n, entry in entries.items() if n not in hidden}, hidden, secrets

    def _similar_app(self) -> str:
        """Suggest a deployed app, if this one has no services."""
        apps = {app_of(service.spec.labels) for service in self._view.services()} - {""}
        if self._is_new or self._app in apps or self._app.endswith(SCOPE_SUFFIX):
            return ""
        # A name such as shop-staging is no mistake for shop.
        others = (a for a in apps if caller_sees(a) and not self._app.startswith(f"{a}-"))
        return did_you_mean(self._app, sorted(others))

    async def of_secrets(self, request: SecretsChange) -> CheckedChange:
        change = partial(self._changes.of_secrets, request)
        listing = await self.listing(change)
        names = (*request.set, *request.remove)
        reaches = await asyncio.to_thread(lambda: {n: listing.of_secret(n) for n in names})
        await self._check_role("secret", reaches, request.services)
        for name in () if request.services or request.no_deploy else request.remove:
            if users := reaches[name].own:
                raise Conflict(
                    f"the secret {name} is listed by {_names(users)}: remove it from the"
                    " Compose file and deploy first"
                ).with_option(
                    "NoDeploy",
                    "--no-deploy",
                    "remove it anyway, and let the next deploy take it from the project",
                )
        advice = f"list it under a service's `secrets:` and deploy, or {_CHOOSE_SERVICE}"
        return CheckedChange(
            change=change,
            notices=tuple(self._reach_notices({n: reaches[n] for n in request.set}, advice)),
            set_names=tuple(request.set),
            removed_names=request.remove,
        )

    async def audit(self, kind: str, checked: CheckedChange) -> None:
        for action, names in (("set", checked.set_names), ("remove", checked.removed_names)):
            if names:
                detail = first_names(sorted(names), _AUDITED)
                await self._operations.writer.record(kind, action, self._app, detail)

    async def _check_role(
        self, kind: str, reaches: Mapping[str, Reach], named: Sequence[str]
    ) -> None:
        """Refuse a deployer's change for a privileged service, even if it is only stored."""
        for service in (
            list(self._view.services_of_app(self._app)) if caller_is_limited() else ()
        ):
            key = short_name(service.spec)
            for name in [n for n, reach in reaches.items() if key in (*reach.services, *named)][
                :1
            ]:
                refuse(
                    f"the {kind} {name} reaches service {key}, which has",
                    await self._operations.checks.privileges(service.spec),
                )

    def _variable_notices(
        self, request: VariablesChange, reaches: Mapping[str, Reach]
    ) -> Iterator[str]:
        advice = f"write ${{NAME}} in the Compose file and deploy, or {_CHOOSE_SERVICE}"
        if (
            self._view.services_of_app(self._app) or not request.copy_from
        ):  # a copy is meant to be new
            yield from self._reach_notices(
                {name: reaches[name] for name in request.set}, advice
            )
        own, late = defaultdict[str, list[str]](list), defaultdict[str, list[str]](list)
        for name, reach in reaches.items():
            for key in reach.own if name in request.set else ():
                own[key].append(name)
            for key in reach.at_deploy:
                late[key].append(name)
        for key, names in own.items():
            yield (
                f"service {key} keeps its own value of {_names(names)}: to replace it,"
                f" choose that service (`--service {key}`)"
            )
        for key, names in late.items():
            yield (
                f"service {key} has {_names(names)} in a build, a mount or a path, which only"
                " `shoal deploy` changes"
            )

    def _reach_notices(self, reaches: Mapping[str, Reach], advice: str) -> Iterator[str]:
        if not self._view.services_of_app(self._app):
            if reaches and (hint := self._similar_app()):
                yield f"no app {self._app} is deployed: {hint}"
            return
        groups = defaultdict[str, list[str]](list)
        for name, reach in reaches.items():
            groups[_names(reach.services)].append(name)
        for services, names in sorted(groups.items(), reverse=True):
            verb = "reaches" if len(names) == 1 else "reach"
            rest = services or f"no service: {advice}"
            yield f"{_names(names)} {verb} {rest}"


def _use_notices(reaches: Mapping[str, Reach]) -> Iterator[str]:
    for name, reach in reaches.items():
        yield from (label_notice(name, key) for key in reach.in_labels)
        for key, entries in reach.flat.items():
            if entries:
                yield (
                    f"service {key} still has the old value of {name} in {_names(entries)}: run"
                    " `shoal deploy` to read .env and env_file again"
                )
    if unsure := [
        n for n, reach in reaches.items() if reach.flat and not any(reach.flat.values())
    ]:
        yield (
            "if a `shoal` command before 0.3 deployed this app, and .env or an env_file builds"
            f" other entries from {_names(unsure)}, run `shoal deploy` to update them"
        )


def _names(names: Sequence[str]) -> str:
    return first_names(sorted(names), _NAMED)

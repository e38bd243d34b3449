"""Gives the specs of a target the variables and secrets of an `AppState`. Reads files."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress

from msgspec.structs import replace

from manager.apps.compose.app_spec import references_of
from manager.apps.desired_state.app_state import AppState, read_state
from manager.apps.desired_state.failed_values import judged_history
from manager.apps.files.admin_only_stand_ins import Withheld, stand_ins
from manager.apps.history.settings import SECRET, VARIABLE, Settings, read_settings
from manager.apps.intents.kinds import ChangeValues, Intent
from manager.apps.render.refresh import Refreshed, Refresher
from manager.apps.render.rollbacks import KeptSettings, revived_secret_notices
from manager.apps.render.target import Target
from manager.apps.render.trust import prepared_changes, unattributed, untrusted_setting
from manager.apps.services.service_specs import named
from manager.apps.services.shared_objects import Payloads
from manager.apps.services.spec_entries import payload_ids, secret_ids, with_payload_ids
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.model.apps.scale import is_same_spec
from shoal.model.apps.settings import secret_name
from shoal.model.apps.versions import app_of, short_name
from shoal.model.defaults import image_of
from shoal.model.errors import FailedPrecondition, InvalidArgument, PermissionDenied
from shoal.model.spec.network import NetworkSpec
from shoal.model.spec.secrets_and_configs import PayloadSpec
from shoal.model.spec.service import ServiceSpec


def with_values(view: View, before: AppState, after: AppState, target: Target) -> Target:
    """Return the target with the values that `after` has for each service."""
    if after.settings.stored == Settings():
        return target
    sources, running = target.sources, {n: one.source for n, one in before.release.items()}
    refresher = Refresher(view, after, running)
    specs = named(view, (service.spec for service in target.app.services.values()))
    for spec in specs if target.deploy else ():
        _check_not_built_in(before, after, spec)
    repeated = _set_variables(target.intent, after.settings.stored)
    results = {
        spec.name: refresher.refresh(
            spec, sources[spec.name], specs, is_old=bool(target.restores), repeated=repeated
        )
        for spec in specs
    }
    notices = [
        f"the variable {name} is not set: using an empty string"
        for name in sorted(frozenset().union(*(result.unset for result in results.values())))
    ]
    if target.restores:
        kept = KeptSettings(view, refresher, f"version {target.restores}")
        for spec in specs:
            safe = kept.applied_to(spec, sources[spec.name], results[spec.name])
            results[spec.name] = replace(results[spec.name], spec=safe)
        notices += kept.notices()
    for result in results.values() if target.deploy else ():
        notices += _failed_values_in_use(before, after, result)
    unknown = {name: unattributed(refresher, sources[name], r) for name, r in results.items()}
    reconfigured = refresher.of_running() if target.deploy else {}
    return replace(
        _with_results(target, results, notices),
        sources={**sources, **{name: result.source for name, result in results.items()}},
        reconfigured={name: result.spec for name, result in reconfigured.items()},
        reverted=dict(_working_specs(view, before, refresher)) if target.deploy else {},
        new_images=frozenset(
            spec.name for spec in specs if image_of(spec) != image_of(results[spec.name].spec)
        ),
        untrusted={
            name: found
            for name, result in results.items()
            if (
                found := untrusted_setting(refresher, sources[name], result)
                or unknown[name].of_others
            )
        },
        unattributed={name: found.own for name, found in unknown.items() if found.own},
        confined={
            name: tuple(prepared_changes(refresher, sources[name], running.get(name), result))
            for name, result in results.items()
        },
    )


def _set_variables(intent: Intent, stored: Settings) -> frozenset[str]:
    """Return the variables to which the command itself gives a value."""
    keys = (intent.retried or ()) if isinstance(intent, ChangeValues) else ()
    return frozenset({key.name for key in keys if key.kind == VARIABLE} & stored.values.keys())


def restored_spec(
    view: View, sealer: Sealer, spec: ServiceSpec, withheld: Withheld
) -> tuple[ServiceSpec, list[str]]:
    """Return a service's earlier spec with the running settings, and the differences.

    The result has its networks by name. It is refused if it would get a withheld variable.
    """
    app, (restored,) = app_of(spec.labels), named(view, [spec])
    if read_settings(view, sealer, app) == Settings():
        return restored, list(revived_secret_notices(view, [(spec, restored)]))
    state = read_state(view, sealer, judged_history(view, sealer, app))
    hidden = {} if spec.name in withheld.services else {spec.name: withheld.names}
    settings = replace(state.settings, running=state.settings.accepted, withheld=hidden)
    state = replace(state, settings=settings)
    refresher, source = Refresher(view, state, state.sources.running()), state.sources.of(spec)
    kept = KeptSettings(view, refresher, "that version")
    result = refresher.refresh(restored, source, [restored], is_old=True)
    safe = kept.applied_to(restored, source, result)
    if names := stand_ins(withheld.names, result.spec, (*result.secrets, *result.configs)):
        raise PermissionDenied(
            f"that version of service {short_name(spec)} would get the variable {min(names)},"
            " which only admins may read. An admin can allow that with `shoal rollback`"
        )
    # By its name, a secret or config with a variable would have the stored value.
    running = payload_ids(
        state.history.accepted(spec.name) if spec.name in state.release else spec
    )
    ids = {key: own or running.get(key, "") for key, own in payload_ids(safe).items()}
    return with_payload_ids(safe, ids), [
        *kept.notices(),
        *revived_secret_notices(view, [(spec, safe)]),
    ]


def _working_specs(
    view: View, state: AppState, refresher: Refresher
) -> Iterator[tuple[str, ServiceSpec]]:
    """Yield the last working specs of services that run another, with the new values."""
    for name, live in state.history.live.items():
        if (working := state.history.working(name)) and not is_same_spec(working, live):
            (spec,) = named(view, [working])
            with suppress(InvalidArgument):  # files that no longer load must not block others
                yield name, refresher.refresh(spec, state.sources.of(working), [spec]).spec


def _with_results(
    target: Target, results: Mapping[str, Refreshed], notices: Iterable[str]
) -> Target:
    app, found = target.app, results.values()
    services = {
        name: replace(service, spec=results[name].spec)
        for name, service in app.services.items()
    }
    # A service that needed no other values relies on the content that the intent brings.
    unchanged = {
        reference
        for result in found
        for reference in references_of(result.spec)
        if all(reference[1] != one.name for one in (*result.secrets, *result.configs))
    }
    secrets = (secret for secret in app.secrets if ("secret", secret.name) in unchanged)
    configs = (config for config in app.configs if ("config", config.name) in unchanged)
    app = replace(
        app,
        services=services,
        networks=_by_name(app.networks, *(result.networks for result in found)),
        secrets=_by_name(app.secrets, *(result.secrets for result in found), secrets),
        configs=_by_name(app.configs, *(result.configs for result in found), configs),
    )
    own = {
        name: Payloads(
            tuple(secret for secret in result.secrets if secret not in app.secrets),
            tuple(config for config in result.configs if config not in app.configs),
        )
        for name, result in results.items()
    }
    return replace(target, app=app, own_payloads=own, notices=tuple(notices))


def _failed_values_in_use(
    before: AppState, after: AppState, result: Refreshed
) -> Iterator[str]:
    """Name the failed values that a service gets because it has no earlier secret to keep."""
    spec, running = result.spec, before.release.get(result.spec.name)
    had = secret_ids(running.service.spec) if running else {}
    new, kept = secret_ids(spec).keys() - had.keys(), after.settings.kept(spec.name)
    for key in sorted(after.settings.failed):
        is_new = secret_name(app_of(spec.labels), key.name) in new
        is_stored = key in result.unreplaced or (key.kind == SECRET and key not in kept)
        if is_stored and (is_new or key.kind == VARIABLE):
            command = "env" if key.kind == VARIABLE else "secret"
            yield (
                f"the stored value of {key.kind} {key.name} has failed, but {short_name(spec)}"
                f" has no other value and gets it: correct it with `shoal {command} set"
                f" {key.name} --app {app_of(spec.labels)}`"
            )


def _check_not_built_in(before: AppState, after: AppState, spec: ServiceSpec) -> None:
    """Refuse a failed value that the client has used where rendering cannot replace it."""
    source, settings = after.release[spec.name].source, after.settings
    running = before.release.get(spec.name)
    for key in sorted(settings.failed & settings.kept(spec.name).keys()):
        value = settings.stored.entries[key].value
        if (
            key.kind == VARIABLE
            and key.name in after.finder.of(source, spec).at_deploy
            and source.project.variables.stored.get(key.name) == value
            and (running is None or running.source.project != source.project)
        ):
            raise FailedPrecondition(
                f"the stored value of {key.name} has failed, and service {short_name(spec)}"
                " would get it in a build, a mount or a path: correct or confirm it with"
                f" `shoal env set --no-deploy {key.name}=VALUE --app {app_of(spec.labels)}`,"
                " and deploy again"
            )


def _by_name[T: (NetworkSpec, PayloadSpec)](*groups: Iterable[T]) -> tuple[T, ...]:
    return tuple({spec.name: spec for group in groups for spec in group}.values())

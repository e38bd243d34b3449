"""Services that have started again without some files of their old container."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from shlex import join

from msgspec.structs import replace

from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.service_actions import ServiceActions
from manager.monitoring.problems.wording import listed, sentences
from manager.state.app_policies.container_data import ignoring_label, is_checked
from manager.state.view import View, is_lost
from shoal.model.access.api import Role
from shoal.model.api.problems import OUTSIDE_VOLUMES, Action, Problem, ProblemKind, Severity
from shoal.model.apps.versions import app_of, short_name
from shoal.model.canary.records import is_candidate
from shoal.model.formats.paths import is_within
from shoal.model.formats.wording import utc_text
from shoal.model.ids import SHORT_ID_LENGTH, ServiceID
from shoal.model.shoal_labels import ignored_paths
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.container_data import REPORTED_FOR, LeftBecause, LeftFiles

_MAX_CONTAINERS = 4
_CAUSES = {
    LeftBecause.FAILED_START: "The program did not start with the files of its old container,"
    " as after a stale lock file, so it has started from its image. Keep its data in a volume,"
    " or have it delete the lock when it starts",
    LeftBecause.FAILED_COPY: "A restart could not copy the files of the old container, as on a"
    " full disk, so the new one has started from its image. The node's log has the error",
    LeftBecause.MOVED: "Its task has moved to another node, without these files. Keep them in"
    " a volume",
    LeftBecause.LATE_CHANGES: "During a start-first restart, the old container changed these"
    " files after the new one had started with a copy. The new one has got only those that it"
    " was not using, and may have read their earlier content. To avoid that, keep them in a"
    " volume, or set deploy.update_config.order: stop-first",
}


def left_files(view: View, facts: Facts) -> Iterator[Problem]:
    """Yield one warning for each such service, while a node has the old container."""
    reported = defaultdict[str, list[tuple[str, LeftFiles]]](list)
    for node in view.nodes():
        usage = facts.usages.get(node.id)
        for files in usage.left_files if usage and not is_lost(node) else ():
            if facts.now - files.ended_at < REPORTED_FOR:
                reported[files.service].append((node.name, files))
    for service_id, reports in reported.items():
        service = view.service(ServiceID(service_id))
        if (
            not service
            or not is_checked(view, service.spec)
            or is_candidate(service.spec.labels)
        ):
            continue
        judged = ((host, _without_ignored(service.spec, files)) for host, files in reports)
        if kept := [(host, files) for host, files in judged if files.paths]:
            hosts = sorted({host for host, _ in kept})
            yield _problem(view, service.spec, [files for _, files in kept], hosts)


def _without_ignored(spec: ServiceSpec, files: LeftFiles) -> LeftFiles:
    ignored = ignored_paths(spec.labels)
    paths = (path for path in files.paths if not any(is_within(path, top) for top in ignored))
    return replace(files, paths=tuple(paths))


def _problem(
    view: View, spec: ServiceSpec, reports: Sequence[LeftFiles], hosts: Sequence[str]
) -> Problem:
    oldest = sorted(reports, key=lambda files: files.ended_at)[:_MAX_CONTAINERS]
    paths = sorted({path for files in reports for path in files.paths})
    return Problem(
        id=OUTSIDE_VOLUMES + spec.name,
        kind=ProblemKind.VOLUME_LEFT,
        severity=Severity.WARNING,
        title=f"{spec.name} has left files in an old container: {listed(paths)}",
        reason=sentences(
            *dict.fromkeys(_CAUSES[files.because] for files in oldest),
            "You can copy the files until later tasks push that container out of the task"
            " history",
        ),
        services=(spec.name,),
        hosts=tuple(hosts),
        actions=(
            *(_copy(spec, files) for files in oldest),
            ServiceActions(view, [spec]).add_label(
                "If the files may be lost, ignore them", ignoring_label(spec, paths)
            ),
        ),
    )


def _copy(spec: ServiceSpec, files: LeftFiles) -> Action:
    """Each path gets a folder like its own, because two of them may have the same name."""
    service, container = short_name(spec), files.container[:SHORT_ID_LENGTH]
    folders = {path: f"{service}-{container}{path.rpartition('/')[0]}" for path in files.paths}
    source = f"{app_of(spec.labels)}/{service}"
    steps = [join(("mkdir", "-p", *dict.fromkeys(folders.values())))]
    steps += (
        join(("shoal", "cp", "--stopped", container, f"{source}:{path}", folder))
        for path, folder in folders.items()
    )
    return Action(
        label=f"Copy the files of the container that ended at {utc_text(files.ended_at)}",
        command=" && ".join(steps),
        role=Role.DEPLOYER,
    )

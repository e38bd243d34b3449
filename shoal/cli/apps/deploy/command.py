"""`shoal deploy`: builds and deploys a project, and waits until the app responds."""

import argparse
import asyncio
import os
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, nullcontext
from functools import partial
from pathlib import Path

from msgspec import convert
from msgspec.structs import replace

from shoal.cli.apps.app_selection import app_variable
from shoal.cli.apps.canaries import require_canaries
from shoal.cli.apps.deploy.bind_file_notices import code_notices
from shoal.cli.apps.deploy.bind_files import BindFiles
from shoal.cli.apps.deploy.builds import build_images
from shoal.cli.apps.deploy.compose_variables import ignored_variables
from shoal.cli.apps.deploy.domain_flag import (
    parse_domain_flags,
    reads_of_domains,
    remembered_domains,
    with_domains,
)
from shoal.cli.apps.deploy.failed_deploy import (
    connect_and_note,
    note_failed_deploy,
    noting_failure,
)
from shoal.cli.apps.deploy.file_rows import FileRows
from shoal.cli.apps.deploy.flags import add_deploy_flags, conflict_of_flags
from shoal.cli.apps.deploy.last_cluster import Visit, check_cluster
from shoal.cli.apps.deploy.options import DeployOptions
from shoal.cli.apps.deploy.replication_check import check_manager_replicates
from shoal.cli.apps.deploy.request import (
    check_file_support,
    deploy_request,
    last_exposed_ports,
    services_to_deploy,
    with_missing_folders,
    with_traefik_login,
)
from shoal.cli.apps.deploy.review_deploy import ReviewDeploy
from shoal.cli.apps.dry_run import report_plan
from shoal.cli.apps.json_result import add_json_result, current_result
from shoal.cli.apps.progress.display import open_display, say
from shoal.cli.apps.project_folder import ProjectFolder, UnreadableProject
from shoal.cli.apps.report import report, warn
from shoal.cli.apps.rollout import (
    RolloutClient,
)
from shoal.cli.apps.targets import find_target, list_replicas
from shoal.cli.build.planning import plan_builds
from shoal.cli.build.services import exposed_ports
from shoal.cli.client.api import Client
from shoal.cli.client.command import (
    add_connection_arguments,
    expect_connections,
    run_with_client,
)
from shoal.cli.client.version_check import require_release
from shoal.cli.compose import implied_project
from shoal.cli.compose.project import Project, ProjectOptions
from shoal.cli.watch.rules import Rule, watch_rules
from shoal.cli.watch.watcher import Deployment, Running, watch
from shoal.common.compose.file_reader import STDIN
from shoal.common.masked_text import masking_errors
from shoal.model.api.apps.deploys import DeployRequest, Plan, Verdict
from shoal.model.api.apps.review_apps import ReviewRequest
from shoal.model.api.routes.shoal_routes import (
    APP_OTHER_FOLDERS,
    APP_PLAN,
    INGRESS_STATUS,
    SETTINGS_REVEAL,
)
from shoal.model.apps.warnings import warning_notices
from shoal.model.compose.domain_key import WIRE_DOMAIN_KEY
from shoal.model.ingress.api import IngressStatus


class Caller:
    """The steps in which a deploy from git differs from a user's."""

    def adapt(self, project: Project) -> Project:
        return project

    def rollout(
        self, client: Client, project: Project, options: DeployOptions
    ) -> RolloutClient:
        return RolloutClient(client, project.name, yes=options.yes)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = "For the Compose file, see 'shoal help compose' and 'shoal help jobs'."
    add_deploy_flags(parser)
    add_connection_arguments(parser)
    expect_connections(parser, 3)  # two for a build, then one for the rollout
    parser.set_defaults(action=_run)
    add_json_result(parser)


def _run(arguments: argparse.Namespace) -> int:
    if conflict := conflict_of_flags(arguments):
        say(f"shoal deploy: error: {conflict}")
        return 2
    try:
        folder = project_folder(arguments, os.environ)
    except UnreadableProject as error:
        if error.app and not arguments.dry_run and arguments.review is None:
            connect_and_note(arguments, error.app)
        raise
    current_result().app = folder.name
    return run_with_client(arguments, partial(deploy_folder, Caller(), folder))


def project_folder(
    arguments: argparse.Namespace, environment: Mapping[str, str]
) -> ProjectFolder:
    return ProjectFolder(
        ProjectOptions(
            directory=Path.cwd(),
            environment=environment,
            files=arguments.file,
            stdin=sys.stdin.buffer.read() if STDIN in arguments.file else b"",
            name=arguments.name or app_variable(),
            project_directory=arguments.project_directory,
            env_files=arguments.env_file,
            profiles=arguments.profile,
            services=arguments.services,
        )
    )


async def deploy_folder(
    caller: Caller, folder: ProjectFolder, client: Client, arguments: argparse.Namespace
) -> int:
    options = convert(arguments, DeployOptions, from_attributes=True)
    visit = await check_cluster(client, folder.directory, arguments)
    review = await _begin_review(client, folder, arguments)
    with ExitStack() as at_end:
        project = await _load(caller, folder, review, client, options, at_end)
        if options.dry_run:
            return await _dry_run(client, project, options)
        rollout = caller.rollout(client, project, options)
        if options.watch:
            return await _deploy_and_watch(rollout, project, options, visit, at_end)
        async with review.claimed(rollout) if review else nullcontext():
            return await _deploy(rollout, project, options, visit)


async def _begin_review(
    client: Client, folder: ProjectFolder, arguments: argparse.Namespace
) -> ReviewDeploy | None:
    if arguments.review is None:
        return None
    request = ReviewRequest(
        name=arguments.review, domain=arguments.review_domain, dry_run=arguments.dry_run
    )
    return await ReviewDeploy.begin(client, folder, request)


async def _load(
    caller: Caller,
    folder: ProjectFolder,
    review: ReviewDeploy | None,
    client: Client,
    options: DeployOptions,
    at_end: ExitStack,
) -> Project:
    """Return the project to deploy.

    When `at_end` is closed, it prints the project's warnings, and adds lines to an error.
    """
    app = review.existing_app if review else folder.name
    if not review:
        client.read_ahead(
            SETTINGS_REVEAL.path(app=app),
            *reads_of_domains(app),
            APP_OTHER_FOLDERS.path(app=app),
        )
    async with noting_failure(client, app) if app and not options.dry_run else nullcontext():
        project = await (review or folder).load(client)
        at_end.enter_context(project.sources.locating_errors())
        ignored = ignored_variables(project.environment, removes_orphans=options.remove_orphans)
        for warning in reversed(warning_notices((*project.warnings, *ignored))):
            at_end.callback(warn, warning)
        project = caller.adapt(await _prepared(project, client, options))
        return await asyncio.to_thread(review.adapt, project) if review else project


async def _prepared(project: Project, client: Client, options: DeployOptions) -> Project:
    await check_manager_replicates(client, project)
    if options.upgrade_data:
        await require_release(client, "0.5", "--upgrade-data")
    if options.backup_wait:
        await require_release(client, "0.7", "--backup-wait")
    if feature := _release_feature(project, options):
        await require_canaries(client, project.name, feature)
    domains = parse_domain_flags(project, options.domain, options.services)
    for service, domain in (await remembered_domains(client, project)).items():
        if service not in domains:
            say(
                f"{service} keeps --domain {domain} from an earlier deploy."
                " Use --domain none to remove it."
            )
            domains[service] = domain
    project = with_domains(project, domains)
    if not options.watch:
        for notice in code_notices(project, services_to_deploy(project, options)):
            say(notice)
    return project


def _release_feature(project: Project, options: DeployOptions) -> str:
    """Return the flag or key for a canary or for autoscaling that the deploy uses, or ""."""
    # COMPAT(peer 0.2): A manager before 0.3 would ignore these flags, and call these keys
    # unknown.
    if options.canary.holds:
        return "--preview" if options.canary.preview else "--canary"
    used = (key for service in project.services.values() for key in service)
    return next((key for key in used if key in ("x-shoal-release", "x-shoal-scale")), "")


async def _deploy(
    rollout: RolloutClient, project: Project, options: DeployOptions, visit: Visit | None = None
) -> int:
    client = rollout.client
    rollout.creates_app = True

    async def work() -> Verdict:
        with project.sources.locating_errors():  # `report` prints the error itself
            return await _build_and_apply(rollout, project, options)

    try:
        status = await report(rollout, work())
    except (Exception, asyncio.CancelledError):
        if not rollout.is_stored:  # a stored rollout goes on, and may succeed
            await note_failed_deploy(client, project.name)
        raise
    finally:
        if visit and rollout.has_begun:
            visit.remember()
    if status:
        await note_failed_deploy(client, project.name)
    if options.domain and not rollout.has_begun:
        say("--domain was not saved. Pass it again with the next deploy.")
    return status


async def _build_and_apply(
    rollout: RolloutClient, project: Project, options: DeployOptions
) -> Verdict:
    names = services_to_deploy(project, options)
    request = await deploy_request(project, options, say)
    request = await with_missing_folders(rollout.client, project, request)
    await check_file_support(rollout.client, request, say)
    with open_display(f"Deploying {project.name}", options.progress) as display:
        rows = FileRows(display)
        files = BindFiles(rollout.client, project, rows)
        request = replace(request, binds=await files.read(request))
        rows.show_unchanged()
        # Validate before the slow build and upload. Only a plan lists confirmed risks again.
        if request.unbuilt or files.needs_upload or rollout.confirmed:
            plan = await _plan(rollout.client, project, request)
            await rollout.confirm_risks(plan.risks, display)
        with masking_errors(project.variables.stored):
            built = await build_images(
                rollout.client,
                project,
                names,
                display,
                no_cache=options.no_cache,
                pull=options.pull,
            )
        if _publishes_exposed_ports(project):
            exposed = await exposed_ports(rollout.client, built[implied_project.SERVICE])
            project = implied_project.with_published_ports(project, exposed)
            if not exposed:
                display.note("The image has no EXPOSE, so the app publishes no port.")
        images = {service: image.name for service, image in built.items()}
        request = replace(request, document=project.document, images=images, unbuilt=())
        request = replace(request, binds=await files.upload())
        request = await with_traefik_login(rollout.client, request, display.note)
        return await rollout.run(request, display, names, options.email)


def _publishes_exposed_ports(project: Project) -> bool:
    return (
        project.is_implied and WIRE_DOMAIN_KEY not in project.services[implied_project.SERVICE]
    )


async def _plan(client: Client, project: Project, request: DeployRequest) -> Plan:
    builds = plan_builds(project, request.unbuilt)  # rejects an invalid `build`
    tags = tuple(tag for build in builds.values() for tag in build.tags)
    request = replace(request, build_tags=tags)
    return await client.call("POST", APP_PLAN.path(app=project.name), Plan, body=request)


async def _dry_run(client: Client, project: Project, options: DeployOptions) -> int:
    if _publishes_exposed_ports(project):
        exposed = await last_exposed_ports(client, project)
        project = implied_project.with_published_ports(project, exposed)
    request = await deploy_request(project, options, say)
    request = await with_missing_folders(client, project, request)
    await check_file_support(client, request, say)
    with open_display(f"Reading {project.name}", options.progress) as display:
        binds = await BindFiles(client, project, FileRows(display)).read(request)
    plan = await _plan(client, project, replace(request, binds=binds))
    notes = []
    has_domain = any(WIRE_DOMAIN_KEY in service for service in project.services.values())
    if has_domain and not (await client.get(INGRESS_STATUS.path(), IngressStatus)).configured:
        notes.append("The ingress would be enabled and use ports 80 and 443 on every node.")
    summary = "This was a dry run: nothing was built or changed."
    return report_plan(project.name, plan, summary, notes)


async def _deploy_and_watch(
    rollout: RolloutClient,
    project: Project,
    options: DeployOptions,
    visit: Visit | None,
    at_end: ExitStack,
) -> int:
    async with noting_failure(rollout.client, project.name):
        rules = watch_rules(project, services_to_deploy(project, options))
    status = await _deploy(rollout, project, options, visit)
    at_end.close()
    return status or await _watch(rollout.client, project, options, rules)


async def _watch(
    client: Client, project: Project, options: DeployOptions, rules: list[Rule]
) -> int:
    async def redeploy(changed: Project, services: Sequence[str]) -> None:
        again = replace(
            options, services=services, no_deps=True, no_cache=False, email="", domain=()
        )
        await _deploy(RolloutClient(client, changed.name, yes=options.yes), changed, again)

    async def running(service: str) -> Running:
        target = await find_target(client, f"{project.name}/{service}")
        replicas = await list_replicas(client, target)
        live = {
            replica.container_id: replica.name
            for replica in replicas
            if replica.is_wanted and replica.is_live
        }
        return Running(target.services[0].image, live)

    try:
        await watch(client, project, rules, Deployment(redeploy, running), say)
    finally:
        say(f"\nNo longer watching; {project.name} keeps running.")
    return 0

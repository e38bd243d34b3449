"""`shoal deploy`: builds and deploys a project, and waits until the app responds."""

import argparse
import asyncio
import os
import sys
from collections.abc import Mapping
from contextlib import AbstractAsyncContextManager, ExitStack, nullcontext
from functools import partial
from pathlib import Path

from msgspec import convert
from msgspec.structs import replace

from shoal.cli.apps.app_selection import app_variable
from shoal.cli.apps.deploy.bind_files import BindFiles
from shoal.cli.apps.deploy.build_inputs import recording_inputs
from shoal.cli.apps.deploy.builds import build_images
from shoal.cli.apps.deploy.compose_variables import ignored_variables
from shoal.cli.apps.deploy.domain_flag import (
    reads_of_domains,
)
from shoal.cli.apps.deploy.dry_run import print_plan
from shoal.cli.apps.deploy.failed_deploy import (
    connect_and_note,
    note_failed_deploy,
    noting_failure,
)
from shoal.cli.apps.deploy.file_rows import FileRows
from shoal.cli.apps.deploy.flags import add_deploy_flags, conflict_of_flags
from shoal.cli.apps.deploy.images_from import with_taken_images
from shoal.cli.apps.deploy.implied_ports import with_implied_ports
from shoal.cli.apps.deploy.last_cluster import Visit, check_cluster
from shoal.cli.apps.deploy.options import DeployOptions
from shoal.cli.apps.deploy.preparation import prepared
from shoal.cli.apps.deploy.renamed_folder import naming_earlier_app
from shoal.cli.apps.deploy.request import (
    checked_request,
    plan_of,
    publishes_exposed_ports,
    services_to_deploy,
    with_traefik_login,
)
from shoal.cli.apps.deploy.review_deploy import ReviewDeploy
from shoal.cli.apps.deploy.watch_mode import watch_project
from shoal.cli.apps.json_result import add_json_result, current_result
from shoal.cli.apps.progress.display import Display, open_display, say
from shoal.cli.apps.project_folder import ProjectFolder, UnreadableProject
from shoal.cli.apps.report import report, warn
from shoal.cli.apps.rollout import RolloutClient
from shoal.cli.build.services import exposed_ports
from shoal.cli.client.api import Client
from shoal.cli.client.command import (
    add_connection_arguments,
    expect_connections,
    run_with_client,
)
from shoal.cli.compose import implied_project
from shoal.cli.compose.project import Project
from shoal.cli.compose.project_options import ProjectOptions
from shoal.cli.watch.rules import watch_rules
from shoal.common.compose.file_reader import STDIN
from shoal.model.api.apps.deploys import DeployRequest, Verdict
from shoal.model.api.apps.review_apps import ReviewRequest
from shoal.model.api.routes.shoal_routes import (
    APP_OTHER_FOLDERS,
    SETTINGS_REVEAL,
)
from shoal.model.apps.warnings import warning_notices


class Caller:
    """The steps in which a deploy from git differs from a user's."""

    def adapt(self, project: Project) -> Project:
        return project

    def rollout(
        self, client: Client, project: Project, options: DeployOptions
    ) -> RolloutClient:
        return RolloutClient(client, project.name, options.consent)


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
    """Load the folder's project and deploy it. Return the command's exit status."""
    options = convert(arguments, DeployOptions, from_attributes=True)
    own_app = folder.name if arguments.review is None else ""
    async with _noting_load_failure(client, own_app, options):
        visit = await check_cluster(client, folder.directory, arguments)
    if arguments.review is not None:
        review = await ReviewDeploy.begin(client, folder, _review_request(arguments))
        return await _deploy_review_app(caller, review, client, options, visit)
    with ExitStack() as at_end:
        _read_ahead(client, folder.name)
        async with naming_earlier_app(client, folder):
            async with _noting_load_failure(client, folder.name, options):
                project = await _load(caller, folder, client, options, at_end)
            if options.dry_run:
                return await print_plan(client, project, options)
        rollout = caller.rollout(client, project, options)
        if options.watch:
            return await _deploy_and_watch(rollout, project, options, visit, folder, at_end)
        return await _deploy(rollout, project, options, visit, folder)


def _read_ahead(client: Client, app: str) -> None:
    client.read_ahead(
        SETTINGS_REVEAL.path(app=app), *reads_of_domains(app), APP_OTHER_FOLDERS.path(app=app)
    )


def _noting_load_failure(
    client: Client, app: str, options: DeployOptions
) -> AbstractAsyncContextManager[None]:
    """Note an error of the block as a failed deploy. `app` is "" for a new review app."""
    return noting_failure(client, app) if app and not options.dry_run else nullcontext()


async def _load(
    caller: Caller,
    source: ProjectFolder | ReviewDeploy,
    client: Client,
    options: DeployOptions,
    at_end: ExitStack,
) -> Project:
    """Return the project to deploy.

    When `at_end` is closed, it prints the project's warnings, and adds lines to an error.
    """
    project = await source.load(client)
    at_end.enter_context(project.sources.locating_errors())
    ignored = ignored_variables(project.environment, removes_orphans=options.remove_orphans)
    for warning in reversed(warning_notices((*project.warnings, *ignored))):
        at_end.callback(warn, warning)
    return caller.adapt(await prepared(project, client, options))


async def _deploy(
    rollout: RolloutClient,
    project: Project,
    options: DeployOptions,
    visit: Visit | None = None,
    folder: ProjectFolder | None = None,
) -> int:
    """Deploy the project and print the result. Tell the cluster if the deploy fails.

    With `folder`, a refusal names the app that the project was deployed as before.
    """
    client = rollout.client
    rollout.creates_app = True

    async def work() -> Verdict:
        async with naming_earlier_app(client, folder):  # `report` prints the error itself
            with project.sources.locating_errors():
                return await _build_and_apply(rollout, project, options)

    try:
        status = await report(rollout, work())
    except Exception, asyncio.CancelledError:
        if not rollout.is_stored:  # a stored rollout goes on, and may succeed
            await note_failed_deploy(client, project.name)
        raise
    finally:
        if visit and rollout.has_begun:
            visit.remember()
    if status:
        await note_failed_deploy(client, project.name)
    if options.domain and not (rollout.has_begun or rollout.has_stored_domains):
        say("--domain was not saved. Pass it again with the next deploy.")
    return status


async def _build_and_apply(
    rollout: RolloutClient, project: Project, options: DeployOptions
) -> Verdict:
    """Validate the project, build its images, upload its files, and follow its rollout."""
    client = rollout.client
    names = services_to_deploy(project, options)
    request = await checked_request(client, project, options, say)
    with open_display(f"Deploying {project.name}", options.progress) as display:
        rows = FileRows(display)
        files = BindFiles(client, project, rows)
        request = replace(request, binds=await files.read(request))
        rows.show_unchanged()

        # Validate before the slow build and upload. Only a plan lists confirmed risks again.
        if options.images_from:
            request, plan = await with_taken_images(client, project, request, display.note)
            await rollout.confirm_risks(plan.risks, display)
        elif request.unbuilt or files.needs_upload or rollout.confirmed:
            plan = await plan_of(client, project, request)
            await rollout.confirm_risks(plan.risks, display)

        if request.unbuilt:
            request = await _with_built_images(client, project, options, request, display)
        request = replace(request, binds=await files.upload())
        request = await with_traefik_login(client, request, display.note)
        return await rollout.run(request, display, names, options.email)


async def _with_built_images(
    client: Client,
    project: Project,
    options: DeployOptions,
    request: DeployRequest,
    display: Display,
) -> DeployRequest:
    names = request.unbuilt
    async with recording_inputs(project, names) as known:
        built = await build_images(
            client, project, names, display, no_cache=options.no_cache, pull=options.pull
        )
    if publishes_exposed_ports(project):
        exposed = await exposed_ports(client, built[implied_project.SERVICE])
        project = await with_implied_ports(client, project, exposed, display.note)
        if not exposed:
            display.note("The image has no EXPOSE, so the app publishes no port.")
    images = {service: image.name for service, image in built.items()}
    return replace(
        request, document=project.document, images=images, build_inputs=known, unbuilt=()
    )


def _review_request(arguments: argparse.Namespace) -> ReviewRequest:
    return ReviewRequest(
        name=arguments.review, domain=arguments.review_domain, dry_run=arguments.dry_run
    )


async def _deploy_review_app(
    caller: Caller,
    review: ReviewDeploy,
    client: Client,
    options: DeployOptions,
    visit: Visit | None,
) -> int:
    with ExitStack() as at_end:
        async with _noting_load_failure(client, review.existing_app, options):
            project = await _load(caller, review, client, options, at_end)
            project = await asyncio.to_thread(review.adapt, project)
        if options.dry_run:
            return await print_plan(client, project, options)
        rollout = caller.rollout(client, project, options)
        async with review.claimed(rollout):
            return await _deploy(rollout, project, options, visit)


async def _deploy_and_watch(
    rollout: RolloutClient,
    project: Project,
    options: DeployOptions,
    visit: Visit | None,
    folder: ProjectFolder,
    at_end: ExitStack,
) -> int:
    async with noting_failure(rollout.client, project.name):
        rules = watch_rules(project, services_to_deploy(project, options))
    status = await _deploy(rollout, project, options, visit, folder)
    at_end.close()  # print the warnings now: watching does not end by itself
    return status or await watch_project(rollout.client, project, options, rules, _deploy)

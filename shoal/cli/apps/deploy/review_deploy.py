"""`shoal deploy --review NAME`: loads a project as a review app, and claims that."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Self

from msgspec.structs import replace

from shoal.cli.apps.deploy.domain_flag import likely_web_service
from shoal.cli.apps.deploy.review_builds import withheld_from_builds
from shoal.cli.apps.deploy.review_files import (
    TrackedFiles,
    check_sent_files,
    files_of_a_clone,
    how_to_set,
    how_to_set_secret,
    private_paths,
)
from shoal.cli.apps.progress.display import say
from shoal.cli.apps.project_folder import ProjectFolder
from shoal.cli.apps.review_listing import lifetime
from shoal.cli.apps.rollout import RolloutClient
from shoal.cli.build.own_names import with_own_image_names
from shoal.cli.client.api import Client
from shoal.cli.compose.project import Project
from shoal.common.compose.defaults import used_resources
from shoal.common.error_text import printable_lines
from shoal.model.api.apps.review_apps import ReviewClaim, ReviewRequest
from shoal.model.api.apps.settings import SettingsList
from shoal.model.api.routes.git_routes import REVIEW_CLAIM
from shoal.model.api.routes.shoal_routes import APP_REMOVE
from shoal.model.apps.names import service_key
from shoal.model.apps.settings import configures_compose, secret_name
from shoal.model.compose.domain_key import WIRE_DOMAIN_KEY
from shoal.model.compose.interpolation import MissingVariable
from shoal.model.compose.long_form import RESOURCE_KINDS
from shoal.model.errors import ClusterError, InvalidArgument, causes_of
from shoal.model.formats.wording import first_names
from shoal.model.git.review_document import review_document, service_routes
from shoal.model.git.reviews import REVIEW_HEADER, check_review_name, review_header

_URL_VARIABLE = "SHOAL_REVIEW_URL"
_OF_BUILD_TOOLS = (
    "DOCKER_AUTH_CONFIG",
    "DOCKER_CONFIG",
    "DOCKER_DEFAULT_PLATFORM",
    "SSH_AUTH_SOCK",
)
_NAMED = 10


class ReviewDeploy:
    """One deploy of a review app. Nothing is stored before `claimed`."""

    def __init__(
        self, client: Client, folder: ProjectFolder, request: ReviewRequest, plan: ReviewClaim
    ) -> None:
        self._client = client
        self._folder = folder
        self._request = request
        self._plan = plan
        self._settings = settings = plan.settings or SettingsList()
        names = [variable.name for variable in settings.variables]
        self._files = TrackedFiles(
            plan.of, folder.files, folder.directory, folder.found.files, names
        )

    @classmethod
    async def begin(cls, client: Client, folder: ProjectFolder, request: ReviewRequest) -> Self:
        """Ask what the review app would be. The client's later requests are for it."""
        check_review_name(request.name)
        path = REVIEW_CLAIM.path(app=folder.name)
        plan = await client.call("POST", path, ReviewClaim, body=replace(request, dry_run=True))
        client.headers[REVIEW_HEADER] = review_header(folder.name, request.name)
        return cls(client, folder, request, plan)

    @property
    def existing_app(self) -> str:
        return "" if self._plan.is_new else self._plan.app

    async def load(self, _: Client) -> Project:
        return await asyncio.to_thread(self._load)

    def _load(self) -> Project:
        """Read the project with the review variables, and none of the shell or of `.env`."""
        plan, local = self._plan, self._folder.found.variables
        environment = {k: v for k, v in local.items() if configures_compose(k) or k == "HOME"}
        environment[_URL_VARIABLE] = f"https://{plan.app}.{plan.domain}" if plan.domain else ""
        options = replace(
            self._folder.options,
            name=plan.app,
            environment=environment,
            how_to_set=how_to_set(plan.of),
        )
        if not options.files:
            options = replace(options, files=files_of_a_clone(self._folder.found, say))
        try:
            project = ProjectFolder(options, self._files).load_with(self._settings)
        except InvalidArgument as error:
            raise _with_advice(plan.of, error) from error
        if missing := sorted(project.unset):
            raise InvalidArgument(
                "a review app gets no variables of the shell, of production or of an untracked"
                f" .env. It lacks {first_names(missing, _NAMED)}:"
                f" {how_to_set(plan.of, missing[0])}"
            )
        tools = {name: local[name] for name in _OF_BUILD_TOOLS if name in local}
        return replace(project, environment={**project.environment, **tools})

    def adapt(self, project: Project) -> Project:
        """Return the review app's project, or refuse what it cannot have. Blocking."""
        plan, services = self._plan, self._routed(project)
        document = project.document | {"services": services}
        if not any(service_routes(service).hosts for service in services.values()):
            say("The review app gets no URL. For one, pass --domain SERVICE=DOMAIN.")
        elif not plan.domain:
            raise InvalidArgument(
                f"the review apps of {plan.of} have no domain yet: pass --review-domain, such"
                " as review.example.com, whose names (*.review.example.com) lead to the cluster"
            )
        document = review_document(document, plan.app, plan.domain)
        document |= {kind: used_resources(document, kind) for kind in RESOURCE_KINDS}
        if jobs := sorted(project.services.keys() - document["services"].keys()):
            say(f"A review app runs no scheduled jobs, so it lacks {', '.join(jobs)}.")
        project = with_own_image_names(replace(project, document=document))
        self._check_objects(project)
        check_sent_files(plan.of, project)
        private = private_paths(project, self._files.withheld)
        withheld = withheld_from_builds(project, private, say)
        project = replace(project, withheld_files=withheld, is_review=True)
        return _without_stored_values(project) if self._request.dry_run else project

    def _routed(self, project: Project) -> dict[str, Any]:
        """Return the services, with the domains that the files do not have."""
        unrouted = [
            key for key, one in project.services.items() if not service_routes(one).hosts
        ]
        given = {key: self._plan.domains.get(service_key(key), "") for key in unrouted}
        if len(unrouted) == len(project.services) and not any(given.values()):
            given = {likely_web_service(project): "app"}
        return {
            key: one | {WIRE_DOMAIN_KEY: given[key]} if given.get(key) else one
            for key, one in project.services.items()
        }

    def _check_objects(self, project: Project) -> None:
        stored = {secret.name for secret in self._settings.secrets}
        secrets = project.document["secrets"]
        for service in project.services.values():
            for key in (reference["source"] for reference in service.get("secrets", ())):
                if key not in stored and (key not in secrets or secrets[key].get("external")):
                    raise InvalidArgument(
                        f"a review app gets no secrets of production. It lacks {key}:"
                        f" {how_to_set_secret(self._plan.of, key)}"
                    )
        for kind in ("networks", "volumes", "configs"):
            for key, declared in project.document[kind].items():
                if declared.get("external"):
                    raise InvalidArgument(
                        f"{kind}.{key} is external, and a review app shares nothing with other"
                        " apps: remove `external`, or override it in a further file for -f"
                    )

    @asynccontextmanager
    async def claimed(self, rollout: RolloutClient) -> AsyncIterator[None]:
        """Store the review app. A new one is removed again if its deploy never begins."""
        path = REVIEW_CLAIM.path(app=self._folder.name)
        claim = await self._client.call("POST", path, ReviewClaim, body=self._request)
        try:
            yield
        finally:
            if claim.is_new and not (rollout.has_begun or rollout.is_stored):
                await self._remove(claim.app)
            else:
                _print_lifetime(claim)

    async def _remove(self, app: str) -> None:
        try:
            await self._client.send("DELETE", APP_REMOVE.path(app=app))
        except ClusterError as error:
            say(
                f"warning: the empty review app stays until `shoal app rm {app}` deletes it:"
                f" {error}"
            )


def _print_lifetime(claim: ReviewClaim) -> None:
    text = f"Review app {claim.name} of {claim.of} {lifetime(claim)}"
    if claim.expires is not None:
        text += ", unless it is deployed again.\n"
        text += f"`shoal app rm {claim.app}` removes it with its data"
    print(printable_lines(f"{text}."), flush=True)


def _with_advice(app: str, error: InvalidArgument) -> InvalidArgument:
    """Add the advice for a review app where the loader has given none."""
    text, place = str(error), error.field.split(".")
    if place[0] == "secrets" and place[-1] == "file":
        text += f". For a review app, {how_to_set_secret(app, '.'.join(place[1:-1]))}"
    elif any(isinstance(cause, MissingVariable) and cause.hint for cause in causes_of(error)):
        text += f". For a review app, {how_to_set(app)}"
    return InvalidArgument(text, field=error.field)


def _without_stored_values(project: Project) -> Project:
    """Let a dry run do without the copies of the shared values, which it does not store."""
    secrets = {
        key: {"name": secret_name(project.name, key), "content": "-"}
        if one.get("external")
        else one
        for key, one in project.document["secrets"].items()
    }
    variables = replace(project.variables, stored={})
    return replace(
        project, document=project.document | {"secrets": secrets}, variables=variables
    )

"""Loads a project with the variables and secrets that the cluster stores for its app."""

import asyncio

from msgspec.structs import replace

from shoal.cli.client.api import Client
from shoal.cli.compose.discovery import locate
from shoal.cli.compose.loading import load_project
from shoal.cli.compose.local_files import LocalFiles
from shoal.cli.compose.project import Project
from shoal.cli.compose.project_name import name_despite_errors
from shoal.cli.compose.project_options import ProjectOptions
from shoal.common.compose.file_reader import Files
from shoal.common.masked_text import masking_errors
from shoal.model.api.apps.settings import SettingsList
from shoal.model.api.routes.shoal_routes import SETTINGS_REVEAL
from shoal.model.errors import InvalidArgument, causes_of
from shoal.model.formats.wording import first_names

_NAMED = 10


class UnreadableProject(InvalidArgument):
    """A project's files are missing or invalid. `app` is its name, or "" if that is unclear."""

    def __init__(self, message: str, app: str) -> None:
        super().__init__(message)
        self.app = app


class ProjectFolder:
    """A project whose name is known. Creating it blocks while it reads files."""

    def __init__(self, options: ProjectOptions, files: Files | None = None) -> None:
        self.options = options
        self.files = files or LocalFiles(options.stdin)
        try:
            self.found = locate(options, self.files)
        except (InvalidArgument, OSError) as error:
            message = str(error)
            if isinstance(error, OSError):
                message = f"cannot read {error.filename}: {error.strerror}"
            raise UnreadableProject(
                message, name_despite_errors(options, self.files)
            ) from error
        self.name = self.found.name
        self.directory = self.found.directory

    async def load(self, client: Client) -> Project:
        settings = await client.get(SETTINGS_REVEAL.path(app=self.found.name), SettingsList)
        return await asyncio.to_thread(self.load_with, settings)

    def load_with(self, settings: SettingsList) -> Project:
        variables = {one.name: one for one in (*settings.variables, *settings.running)}
        stored = {name: one.value for name, one in variables.items() if one.value is not None}
        options = replace(
            self.options,
            name=self.found.name,
            stored=stored,
            stored_secrets=frozenset(secret.name for secret in settings.secrets),
            untrusted=frozenset(name for name in stored if not variables[name].by_admin),
        )
        with masking_errors(stored):
            try:
                project = load_project(options, self.files)
            except InvalidArgument as error:
                is_unreadable = any(isinstance(cause, OSError) for cause in causes_of(error))
                if not (stored and is_unreadable and ".env_file[" in error.field):
                    raise
                # Stored variables do not stand in for a service's missing `env_file`.
                raise InvalidArgument(
                    f"{error}. To deploy without it, store its variables with `shoal env import"
                    " FILE --service SERVICE`, and remove it from env_file"
                ) from error
        local, used = self.found.variables, project.variables.stored
        if names := sorted(name for name in used if local.get(name, used[name]) != used[name]):
            warning = (
                f"{first_names(names, _NAMED)}: using the value of `shoal env set`, not that of"
                " the shell or .env"
            )
            project = replace(
                project,
                warnings=(*project.warnings, warning),
                overridden=tuple(name for name in names if self.options.environment.get(name)),
            )
        return project

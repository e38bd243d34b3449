"""An app that is deployed from real files, and whose settings change as through the API."""

import tempfile
from collections.abc import Mapping
from pathlib import Path

from manager.apps.commands.deployer import Deployer
from manager.apps.commands.settings_requests import SettingsRequests
from manager.apps.commands.settings_rollout import SettingsRollout
from manager.apps.history.settings import SECRET, VARIABLE
from manager.apps.services.spec_entries import container_of, environment_of
from manager.cluster_objects.secrets_and_configs import secret_bytes
from shoal.cli.apps.project_folder import ProjectFolder
from shoal.cli.compose.project import Project
from shoal.cli.compose.project_options import ProjectOptions
from shoal.model.api.apps.deploys import DeployEvent, Verdict
from shoal.model.api.apps.settings import SecretsChange, Setting, VariablesChange
from shoal.model.apps.records import ProjectOrigin
from tests.doubles.consent import with_yes
from tests.unit.manager.apps.app_cluster import APP, AppCluster, simulated

ORIGIN = ProjectOrigin(directory="/home/me/shop", repository="example.com/shop")


def _loaded(files: Mapping[str, str], shell, settings) -> Project:
    with tempfile.TemporaryDirectory() as folder:
        for name, text in files.items():
            Path(folder, name).parent.mkdir(exist_ok=True)
            Path(folder, name).write_text(text)
        options = ProjectOptions(directory=Path(folder), environment=shell, name=APP)
        return ProjectFolder(options).load_with(settings)


class SettingsApp:
    def __init__(self, cluster: AppCluster, name: str = APP) -> None:
        self.name = name
        self.cluster = cluster
        self.operations, self.clock = cluster.manager.operations, cluster.manager.clock
        self.deployer = Deployer(self.operations, self.clock, cluster.answer)
        self.notices = ""

    async def load(self, files: Mapping[str, str], shell=None) -> Project:
        settings = await self._requests().listed(with_values=True)
        return _loaded(files, shell or {}, settings)

    async def deploy(
        self, compose: str | Project, files=None, shell=None, **options
    ) -> Verdict:
        project = compose
        if isinstance(compose, str):
            project = await self.load({"compose.yaml": compose, **(files or {})}, shell)
        request = {"files": project.files, "written": project.written, **options}
        request["cut_variables"] = project.cut_variables
        verdict = await self.cluster.deploy(
            project.document, variables=project.variables, origin=ORIGIN, **request
        )
        self.notices = "\n".join((*project.warnings, self.cluster.notices))
        return verdict

    async def rollback(self, version: int = 0) -> Verdict:
        verdict = await self.cluster.rollback(version)
        self.notices = self.cluster.notices
        return verdict

    async def set(self, *services: str, no_deploy: bool = False, **values: str) -> Verdict:
        return await self.change(
            VariablesChange(set=values, services=services, no_deploy=no_deploy)
        )

    async def unset(self, *names: str, **options) -> Verdict:
        return await self.change(VariablesChange(unset=names, **options))

    async def set_secret(self, *services: str, **values: bytes) -> Verdict:
        return await self.change(SecretsChange(set=values, services=services))

    async def change(self, request: VariablesChange | SecretsChange) -> Verdict:
        requests = self._requests()
        is_secret = isinstance(request, SecretsChange)
        checked = await (requests.of_secrets if is_secret else requests.of_variables)(request)
        events = [DeployEvent.of(notice) for notice in checked.notices]

        async def send(event: DeployEvent) -> None:
            events.append(event)

        async def announce(notice) -> None:
            await send(DeployEvent.of(notice))

        async def begin(options: VariablesChange | SecretsChange) -> SettingsRollout:
            intent = checked.intent(self.name, SECRET if is_secret else VARIABLE)
            rollout = SettingsRollout(self.operations, self.deployer, intent, options)
            await rollout.begin()
            return rollout

        await (await with_yes(begin, request, announce)).run(send)
        self.notices = "\n".join(event.notice for event in events if event.notice)
        return events[-1].verdict

    async def listed(self) -> dict[str, Setting]:
        found = await self._requests().listed(with_values=True)
        return {setting.name: setting for setting in (*found.variables, *found.secrets)}

    def container(self, service: str):
        return container_of(self.cluster.service(service).spec)

    def env(self, service: str) -> dict[str, str | None]:
        entries = environment_of(self.cluster.service(service).spec)
        return {name: e.partition("=")[2] if "=" in e else None for name, e in entries.items()}

    def secrets(self, service: str) -> dict[str, bytes]:
        """Return the contents of a service's secrets, by file name."""
        memory, sealer = self.cluster.memory, self.operations.sealer
        return {
            one.file.name: secret_bytes(sealer, memory.secret(one.secret_id))
            for one in self.container(service).secrets
        }

    def _requests(self) -> SettingsRequests:
        return SettingsRequests(self.operations, self.clock, self.name)


def with_app(test):
    return simulated(lambda cluster: test(SettingsApp(cluster)))

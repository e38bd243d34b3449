"""Suggested fixes for services, each as an API request and as a step for their owner."""

from collections.abc import Callable, Sequence
from shlex import join, quote

from msgspec.structs import replace

from manager.monitoring.problems.wording import capitalized, sentences
from manager.state.service_steps import (
    AdviceStep,
    ServiceSteps,
    addition,
    deploy_step,
    how_to_deploy,
    setting,
)
from manager.state.view import View
from shoal.model.access.api import Role
from shoal.model.api.problems import Action, ComposeEdit, Input, Request
from shoal.model.api.routes.route import Route
from shoal.model.api.routes.shoal_routes import (
    SERVICE_CHANGE,
    SERVICE_RESTART,
    SERVICE_RESUME,
    SERVICE_ROLLBACK,
    SERVICE_SET_SECRET,
)
from shoal.model.apps.settings import AppSettings, secret_key
from shoal.model.apps.versions import app_of
from shoal.model.defaults import image_of, is_host_port, protocol_of
from shoal.model.formats.image_reference import parse_reference
from shoal.model.git.sources import GitBranch
from shoal.model.spec.service import PortConfig, ServiceSpec
from shoal.model.spec.task import SecretReference

_ANY_KEY = setting("")


def action_of(label: str, *steps: AdviceStep) -> Action:
    """Return the action that consists of all these steps."""
    commands = dict.fromkeys(step.command for step in steps if step.command)
    instructions = dict.fromkeys(capitalized(step.instruction) for step in steps)
    return Action(
        label=label,
        command=" && ".join(commands),
        note=sentences(*instructions),
        edits=tuple(edit for step in steps for edit in step.edits),
        role=max((step.role for step in steps), key=list(Role).index),
    )


def deploy_again(view: View, app: str, label: str) -> Action:
    return action_of(label, deploy_step(view, app))


def edit_project(view: View, app: str, label: str, edit: str) -> Action:
    """Return an action for a change of the Compose file that is no single key."""
    instruction = f"in the Compose file, {edit}; then {how_to_deploy(view, app)}"
    return action_of(label, AdviceStep(instruction=instruction))


class ServiceActions:
    """Builds actions for services that share a problem. Links point to the first service."""

    def __init__(self, view: View, specs: Sequence[ServiceSpec]) -> None:
        self._view = view
        self._specs = specs
        self._first = specs[0].name
        self._steps = [ServiceSteps(view, spec) for spec in specs]

    @property
    def has_app(self) -> bool:
        return any(steps.app for steps in self._steps)

    def _request(self, route: Route, **body: object) -> Request:
        others = [("also", spec.name) for spec in self._specs[1:]]
        return Request.to(route, body, query=others, id=self._first)

    def _for_each(
        self,
        label: str,
        step: Callable[[ServiceSteps], AdviceStep],
        request: Request | None = None,
    ) -> Action:
        return replace(action_of(label, *map(step, self._steps)), request=request)

    def roll_back(self) -> Action:
        """Only for services outside apps. `rollback_actions` rolls an app back."""
        request = self._request(SERVICE_ROLLBACK)
        return self._for_each("Roll back", lambda own: own.change(["--rollback"]), request)

    def resume(self) -> Action:
        def step(own: ServiceSteps) -> AdviceStep:
            return deploy_step(self._view, own.app) if own.app else own.change(())

        return self._for_each("Resume", step, self._request(SERVICE_RESUME))

    def dismiss(self) -> Action:
        """Clear the last update's status. For an app, only the dashboard does that."""
        request = self._request(SERVICE_RESUME)
        return self._for_each(
            "Dismiss", lambda own: AdviceStep() if own.app else own.change(()), request
        )

    def restart(self, label: str = "Restart") -> Action:
        return self._for_each(label, ServiceSteps.restart, self._request(SERVICE_RESTART))

    def start(self) -> Action:
        return self._for_each("Start again", ServiceSteps.start, self._request(SERVICE_RESTART))

    def scale(self, replicas: int) -> Action:
        request = self._request(SERVICE_CHANGE, Replicas=replicas)
        return self._for_each(f"Scale to {replicas}", lambda own: own.scale(replicas), request)

    def change(
        self, label: str, flags: Sequence[str], edits: Sequence[ComposeEdit], *inputs: Input
    ) -> Action:
        request = self._request(SERVICE_CHANGE)
        action = self._for_each(label, lambda own: own.change(flags, *edits), request)
        return replace(action, inputs=inputs)

    def change_image(self, present: str) -> Action:
        image = Input(name="Image", label="Image", value=present)
        return self.change("Change the image", ["--image", "IMAGE"], [setting("image")], image)

    def log_in(self, registry: str) -> Action:
        steps = (self._login_steps(spec, registry) for spec in self._specs)
        return replace(
            action_of("Log in to the registry", *(step for own in steps for step in own)),
            request=self._request(SERVICE_CHANGE),
            inputs=(
                Input(name="Username", label=f"User name at {registry}"),
                Input(name="Password", label="Password or token", secret=True),
            ),
        )

    def _login_steps(self, spec: ServiceSpec, registry: str) -> list[AdviceStep]:
        own = ServiceSteps(self._view, spec)
        if not own.app:
            update = own.change(["--with-registry-auth", "--force"])
            return [AdviceStep(f"docker login {quote(registry)}"), update]
        if (branch := self._view.keyed(GitBranch, own.app)) is None:
            login, role = ["registry", "login", registry], Role.DEPLOYER
        else:
            login = ["git", "login", branch.source, parse_reference(image_of(spec)).name]
            role = Role.ADMIN
        command = join(("shoal", *login, "--username", "USER"))
        return [AdviceStep(command, role=role), deploy_step(self._view, own.app)]

    def move_port(self, port: PortConfig, free: int) -> Action:
        same = f"target={port.target_port},protocol={protocol_of(port)}"
        same += ",mode=host" if is_host_port(port) else ""
        suffix = "" if protocol_of(port) == "tcp" else f"/{protocol_of(port)}"
        edit = ComposeEdit(
            key="ports",
            old=f"{port.published_port}:{port.target_port}{suffix}",
            value=f"{free}:{port.target_port}{suffix}",
        )
        action = self.change(
            "Publish another port",
            ["--publish-rm", same, "--publish-add", f"published={free},{same}"],
            [edit],
            Input(name="NewPort", label="Port", value=str(free)),
        )
        return replace(action, request=self._request(SERVICE_CHANGE, Port=port.published_port))

    def replace_secret(self, secret: SecretReference, successor: str) -> Action:
        return replace(
            action_of("Replace the secret", *self._secret_steps(secret, successor)),
            request=self._request(SERVICE_SET_SECRET),
            inputs=(
                Input(name="Name", label="Secret", value=secret.secret_name),
                Input(name="Value", label="New value", secret=True),
            ),
        )

    def _secret_steps(self, secret: SecretReference, successor: str) -> list[AdviceStep]:
        """A stored secret takes the place of the project's, in all later deploys."""
        own, name = self._steps[0], secret.secret_name
        app = app_of(self._specs[0].labels)
        key = secret_key(app, name)
        if key and self._view.keyed(AppSettings, app) is not None:
            return [AdviceStep(join(("shoal", "secret", "set", key, "--app", app)))]
        if own.app:
            then = how_to_deploy(self._view, app)
            where = "the file or variable that the Compose file names under `secrets`"
            return [
                AdviceStep(instruction=f"correct the value of {name} in {where}; then {then}")
            ]
        added = f"source={successor},target={secret.file.name if secret.file else name}"
        return [
            AdviceStep(f"docker secret create {quote(successor)} FILE", role=Role.ADMIN),
            own.change(["--secret-rm", name, "--secret-add", added]),
        ]

    def edit(
        self,
        label: str = "Edit the service",
        flags: Sequence[str] = ("OPTIONS",),
        edit: ComposeEdit = _ANY_KEY,
    ) -> Action:
        action = self._for_each(label, lambda own: own.change(flags, edit))
        return replace(action, link=f"/services/{self._first}/spec")

    def add_label(self, label: str, item: str) -> Action:
        return self.edit(label, ["--label-add", item], addition("deploy.labels", item))

    def edit_health_check(self) -> Action:
        flags = ["--health-cmd", "COMMAND"]
        return self.edit("Edit the health check", flags, setting("healthcheck.test"))

    def logs(self) -> Action:
        action = action_of("Read the logs", self._steps[0].logs())
        return replace(action, link=f"/services/{self._first}/logs")

    def tasks(self) -> Action:
        action = action_of("See the tasks", self._steps[0].tasks())
        return replace(action, link=f"/services/{self._first}")

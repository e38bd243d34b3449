"""Suggested fixes for services, each as an API request and as a CLI command."""

from collections.abc import Sequence
from shlex import quote
from urllib.parse import urlencode

from shoal.model.api.problems import Action, Input, Request
from shoal.model.api.routes.route import Route
from shoal.model.api.routes.shoal_routes import (
    SERVICE_CHANGE,
    SERVICE_RESTART,
    SERVICE_RESUME,
    SERVICE_ROLLBACK,
    SERVICE_SET_SECRET,
)
from shoal.model.defaults import is_host_port, protocol_of
from shoal.model.spec.service import PortConfig
from shoal.model.spec.task import SecretReference


class ServiceActions:
    """Builds actions for services that share a problem. Links point to the first service."""

    def __init__(self, names: Sequence[str]) -> None:
        self._names = names
        self._first = names[0]

    def _request(self, route: Route, **body: object) -> Request:
        others = urlencode([("also", name) for name in self._names[1:]])
        path = f"{route.path(id=self._first)}?{others}"
        return Request(path=path.removesuffix("?"), body=body)

    def _update(self, *flags: str) -> str:
        commands = (("docker service update", *flags, quote(name)) for name in self._names)
        return " && ".join(map(" ".join, commands))

    def roll_back(self) -> Action:
        command = self._update("--rollback")
        return Action(
            label="Roll back", command=command, request=self._request(SERVICE_ROLLBACK)
        )

    def resume(self, label: str) -> Action:
        """Return an action that runs an empty update, clearing the last update's status."""
        return Action(
            label=label, command=self._update(), request=self._request(SERVICE_RESUME)
        )

    def restart(self, label: str = "Start again") -> Action:
        command = self._update("--force")
        return Action(label=label, command=command, request=self._request(SERVICE_RESTART))

    def scale(self, replicas: int) -> Action:
        return Action(
            label=f"Scale to {replicas}",
            command=self._update(f"--replicas {replicas}"),
            request=self._request(SERVICE_CHANGE, Replicas=replicas),
        )

    def change(self, label: str, flags: str, *inputs: Input) -> Action:
        request = self._request(SERVICE_CHANGE)
        return Action(label=label, command=self._update(flags), request=request, inputs=inputs)

    def change_image(self, present: str) -> Action:
        image = Input(name="Image", label="Image", value=present)
        return self.change("Change the image", "--image IMAGE", image)

    def log_in(self, registry: str) -> Action:
        update = self._update("--with-registry-auth --force")
        return Action(
            label="Log in to the registry",
            command=f"docker login {quote(registry)} && {update}",
            request=self._request(SERVICE_CHANGE),
            inputs=(
                Input(name="Username", label=f"User name at {registry}"),
                Input(name="Password", label="Password or token", secret=True),
            ),
        )

    def move_port(self, port: PortConfig, free: int) -> Action:
        same = f"target={port.target_port},protocol={protocol_of(port)}"
        same += ",mode=host" if is_host_port(port) else ""
        return Action(
            label="Publish another port",
            command=self._update(f"--publish-rm {same} --publish-add published={free},{same}"),
            request=self._request(SERVICE_CHANGE, Port=port.published_port),
            inputs=(Input(name="NewPort", label="Port", value=str(free)),),
        )

    def replace_secret(self, secret: SecretReference, successor: str) -> Action:
        name = secret.secret_name
        added = quote(f"source={successor},target={secret.file.name if secret.file else name}")
        update = self._update(f"--secret-rm {quote(name)} --secret-add {added}")
        return Action(
            label="Replace the secret",
            command=f"docker secret create {quote(successor)} FILE && {update}",
            request=self._request(SERVICE_SET_SECRET),
            inputs=(
                Input(name="Name", label="Secret", value=name),
                Input(name="Value", label="New value", secret=True),
            ),
        )

    def edit(self, label: str = "Edit the service", flags: str = "OPTIONS") -> Action:
        link = f"/services/{self._first}/spec"
        return Action(label=label, command=self._update(flags), link=link)

    def edit_health_check(self) -> Action:
        return self.edit("Edit the health check", "--health-cmd COMMAND")

    def logs(self) -> Action:
        command = f"docker service logs --tail 100 {quote(self._first)}"
        return Action(
            label="Read the logs", command=command, link=f"/services/{self._first}/logs"
        )

    def tasks(self) -> Action:
        command = f"docker service ps --no-trunc {quote(self._first)}"
        return Action(label="See the tasks", command=command, link=f"/services/{self._first}")

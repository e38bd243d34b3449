"""The app's files, and what `shoal deploy` and `docker stack deploy` send for them."""

import json
import tempfile
from collections.abc import Mapping
from functools import cache
from pathlib import Path

import msgspec

from shoal.cli.compose.loading import load_project
from shoal.cli.compose.project_options import ProjectOptions
from shoal.model.api.apps.deploys import DeployRequest
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from tests.simulation.app_model.specs import JOBS, STACK, Shape

IDLE_SECONDS = 20
NAMESPACE = "com.docker.stack.namespace"
_SCHEDULE = {"shoal.job.schedule": "* * * * *"}
_COMMON = """\
  {name}:
    image: image-of-{name}
    environment: ["DB=${{DB:-}}"]
    secrets: [key]
"""
_JOB = "mode: replicated-job, restart_policy: {{condition: none}}"
_OWN = {
    "worker": "    deploy: {{{replicas}{pauses}}}\n{migrated}",
    "web": """\
    deploy: {{{replicas}}}
    depends_on: [{depends}]
    x-shoal-domain: shop.test:80
    x-shoal-release: {{duration: 5s}}
{sleeps}""",
    "migrate": "    deploy: {{" + _JOB + "}}\n",
    "report": "    deploy: {{" + _JOB + ", labels: {schedule}}}\n",
}


def deploy_request(shape: Shape, images: Mapping[str, str], replicas: int, value: str) -> dict:
    """Return what `shoal deploy` sends while `value` is stored for `DB`."""
    text = _template(shape, tuple(images), replicas, has_value=bool(value))
    for service, image in images.items():
        text = text.replace(f"image-of-{service}", image)
    return json.loads(text.replace("value-of-db", value))


@cache
def _template(
    shape: Shape, services: tuple[str, ...], replicas: int, *, has_value: bool
) -> str:
    text = "services:\n" + "".join(
        (_COMMON + _OWN.get(name, "")).format(
            name=name,
            replicas=f"replicas: {replicas}, " if replicas else "",
            pauses="update_config: {failure_action: pause}" * shape.pauses,
            depends="worker" * shape.depends,
            migrated="    depends_on: {migrate: {condition: service_completed_successfully}}\n"
            * shape.job,
            sleeps=f"    x-shoal-scale: {{min: 0, idle: {IDLE_SECONDS}s}}\n" * shape.sleeps,
            schedule=json.dumps(_SCHEDULE),
        )
        for name in services
    )
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "compose.yaml").write_text(text)
        options = ProjectOptions(
            directory=Path(folder),
            environment={},
            name="shop",
            stored={"DB": "value-of-db"} if has_value else {},
            stored_secrets=frozenset({"key"}),
        )
        project = load_project(options)
    request = DeployRequest(
        document=project.document, written=project.written, variables=project.variables
    )
    return msgspec.json.encode(request).decode().replace(folder, "/home/me/shop")


def stack_spec(service: str, image: str, digest: str) -> dict:
    """Return the spec that the docker CLI builds from a stack file. Only `web` rolls back."""
    labels = {"web": {DOMAIN_LABEL: "shop.test:80"}, "report": _SCHEDULE}.get(service, {})
    spec = {
        "Name": f"shop_{service}",
        "Labels": {**labels, "com.docker.stack.image": image, NAMESPACE: "shop"},
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": f"{image}:latest@{digest}",
                "Labels": {NAMESPACE: "shop"},
                "Env": [f"MODE={STACK}"],
                "Privileges": {"CredentialSpec": None, "SELinuxContext": None},
            },
            "Resources": {},
            "Placement": {},
            "Networks": [{"Target": "shop_default", "Aliases": [service]}],
            "ForceUpdate": 0,
        },
        "Mode": {"ReplicatedJob" if service in JOBS else "Replicated": {}},
        "EndpointSpec": {},
    }
    if service in JOBS:
        spec["TaskTemplate"]["RestartPolicy"] = {"Condition": "none"}
    if service == "web":
        spec["UpdateConfig"] = {"Parallelism": 1, "FailureAction": "rollback"}
    return spec

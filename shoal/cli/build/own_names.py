"""Builds images as APP-SERVICE, the only names that an app's own token may give."""

from typing import Any

from msgspec.structs import replace

from shoal.cli.build.planning import full_name, plan_builds
from shoal.cli.build.settings import image_names
from shoal.cli.compose.project import Project
from shoal.model.apps.names import built_image_name


def with_own_image_names(project: Project) -> Project:
    """Drop `image` and `tags` of builds. What used those names gets the build. Blocking."""
    builds = plan_builds(project, (n for n, one in project.services.items() if "build" in one))
    renamed = {
        full_name(image): built_image_name(project.name, name)
        for name in builds
        if name in project.services
        for image in image_names(project, name)
    }

    def converted(name: str, service: dict[str, Any]) -> dict[str, Any]:
        if name in builds:
            build = {key: value for key, value in service["build"].items() if key != "tags"}
            if contexts := builds[name].additional_contexts:  # with those for FROM
                build["additional_contexts"] = dict(contexts)
            return {key: service[key] for key in service if key != "image"} | {"build": build}
        own = renamed.get(full_name(str(service.get("image", ""))))
        return service | {"image": own} if own else service

    services = {name: converted(name, one) for name, one in project.services.items()}
    inactive = {name: converted(name, one) for name, one in project.inactive_services.items()}
    document = project.document | {"services": services}
    return replace(project, document=document, inactive_services=inactive)

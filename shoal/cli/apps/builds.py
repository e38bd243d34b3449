"""Builds the images of a deploy, with a row of the display for each."""

from collections.abc import Sequence

from shoal.cli.apps.display import Display
from shoal.cli.build.events import BuildEvent, BuildFailed, BuildWarning, Output, Step, Transfer
from shoal.cli.build.services import BuiltImage, build_services
from shoal.cli.client.api import Client
from shoal.cli.compose.project import Project
from shoal.model.app_api import Progress

_MEGABYTE = 1_000_000


async def build_images(
    client: Client,
    project: Project,
    names: Sequence[str],
    display: Display,
    *,
    no_cache: bool,
    pull: bool,
) -> dict[str, BuiltImage]:
    current = ""

    def move_on(service: str) -> None:
        nonlocal current
        if current not in ("", service):  # builds run one after the other
            display.update(Progress(kind="image", name=current, state="Built", done=True))
        current = service

    def report(service: str, event: BuildEvent) -> None:
        move_on(service)
        match event:
            case Output():
                for line in event.text.splitlines():
                    display.output(service, line)
            case BuildWarning():
                display.note(f"{service}: {event.text}")
            case _:
                if detail := _detail(event):
                    display.update(
                        Progress(kind="image", name=service, state="Building", detail=detail)
                    )

    try:
        built = await build_services(
            client, project, names, report, no_cache=no_cache, pull=pull
        )
    except BuildFailed as error:
        display.update(Progress(kind="image", name=error.service, state="Error", failed=True))
        raise
    move_on("")
    return built


def _detail(event: Step | Transfer) -> str:
    if isinstance(event, Step):
        return event.name if event.state == "running" else ""
    if event.current < _MEGABYTE:
        return ""
    total = f" of {event.total // _MEGABYTE}" if event.total else ""
    return f"{event.name} {event.current // _MEGABYTE}{total} MB"

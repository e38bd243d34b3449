"""Builds the images of a deploy, with a progress row for each."""

from collections.abc import Sequence

from msgspec.structs import replace

from shoal.cli.apps.progress.display import Display
from shoal.cli.build.events import (
    BuildEvent,
    BuildFailed,
    BuildWarning,
    Output,
    Shared,
    Step,
    Transfer,
)
from shoal.cli.build.services import BuiltImage, build_services
from shoal.cli.client.api import Client
from shoal.cli.compose.implied_project import FALLBACK_IMAGE, with_fallback_server
from shoal.cli.compose.project import Project
from shoal.common.masked_text import (
    TextMask,
    has_secret_name,
    masking_errors,
    possible_secrets,
    references,
)
from shoal.model.api.apps.deploys import Progress
from shoal.model.errors import NotFound
from shoal.model.formats.wording import first_names

_MEGABYTE = 1_000_000
_NAMED = 3


async def build_images(
    client: Client,
    project: Project,
    names: Sequence[str],
    display: Display,
    *,
    no_cache: bool,
    pull: bool,
) -> dict[str, BuiltImage]:
    """Build the images. Their output and errors do not show the project's values."""
    values = (
        {name: value for name, value in project.environment.items() if has_secret_name(name)},
        possible_secrets(project.written.variables if project.written else {}),
        project.variables.stored,
    )
    mask = TextMask(references(*values))
    try:
        with masking_errors(*values):
            rows = _Rows(display, mask)
            return await _build(client, project, names, rows, no_cache=no_cache, pull=pull)
    except BuildFailed as error:
        error.last_lines = tuple(map(mask.apply, error.last_lines))
        raise


async def _build(
    client: Client,
    project: Project,
    names: Sequence[str],
    rows: _Rows,
    *,
    no_cache: bool,
    pull: bool,
) -> dict[str, BuiltImage]:
    try:
        built = await build_services(
            client, project, names, rows.report, no_cache=no_cache, pull=pull
        )
    except BuildFailed as error:
        fallback = with_fallback_server(project, rows.failed_step)
        if fallback is None or not await _has_image(client, FALLBACK_IMAGE):
            rows.fail(error.service)
            raise
        rows.display.note(
            f"Caddy's image cannot be pulled, so {FALLBACK_IMAGE} serves the site."
        )
        built = await build_services(
            client, fallback, names, rows.report, no_cache=no_cache, pull=False
        )
    rows.move_on("")
    return built


class _Rows:
    """Shows the progress events of sequential builds."""

    def __init__(self, display: Display, mask: TextMask) -> None:
        self.display = display
        self._masked = mask.apply
        self._current = ""
        self._shared: dict[str, str] = {}
        self.failed_step = ""

    def move_on(self, service: str) -> None:
        if self._current not in ("", service):
            self.display.update(replace(self._result(self._current, "Built"), done=True))
        self._current = service

    def fail(self, service: str) -> None:
        self.display.update(replace(self._result(service, "Error"), failed=True))

    def _result(self, service: str, state: str) -> Progress:
        detail = self._shared.get(service, "")
        return Progress(kind="image", name=service, state=state, detail=detail)

    def report(self, service: str, event: BuildEvent) -> None:
        self.move_on(service)
        match event:
            case Output():
                for line in event.text.splitlines():
                    self.display.output(service, self._masked(line))
            case Shared():
                self._shared[service] = f"also for {first_names(event.services, _NAMED)}"
            case BuildWarning():
                self.display.note(f"{service}: {self._masked(event.text)}")
            case Step(state="failed"):
                self.failed_step = self.failed_step or event.name
            case _:
                if detail := self._masked(_detail(event)):
                    self.display.update(
                        Progress(kind="image", name=service, state="Building", detail=detail)
                    )


async def _has_image(client: Client, name: str) -> bool:
    try:
        await client.get(f"/images/{name}/json", dict)
    except NotFound:
        return False
    return True


def _detail(event: Step | Transfer) -> str:
    if isinstance(event, Step):
        return event.name if event.state == "running" else ""
    if event.current < _MEGABYTE:
        return ""
    total = f" of {event.total // _MEGABYTE}" if event.total else ""
    return f"{event.name} {event.current // _MEGABYTE}{total} MB"

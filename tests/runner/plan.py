"""The steps of each tier. They run one after the other, unless they are in the background."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path


@dataclass(frozen=True)
class Step:
    """A command. `--release PART` selects the steps of a part."""

    part: str
    title: str
    command: tuple[str, ...]
    markers: tuple[str, ...] = ()
    """Expressions for `pytest -m`, which a test must all match."""
    in_background: bool = False
    """The next steps run beside it."""
    has_low_priority: bool = False
    """It gets only the processor time that the others leave."""
    runs_alone: bool = False
    """It starts once the background steps have ended, except those of low priority."""

    @property
    def is_pytest(self) -> bool:
        return self.command[0] == "pytest"

    def refined(self, arguments: Sequence[str] = (), markers: Sequence[str] = ()) -> "Step":
        """Add arguments and markers, if this step runs pytest."""
        if not self.is_pytest:
            return self
        return replace(
            self, command=(*self.command, *arguments), markers=(*self.markers, *markers)
        )

    def words(self) -> list[str]:
        expression = " and ".join(f"({marker})" for marker in self.markers)
        return [*self.command, *(["-m", expression] if expression else [])]


def _pytest(part: str, *arguments: str, folders: Sequence[str] = ()) -> Step:
    paths = [f"tests/{folder}" for folder in folders or [part]]
    return Step(part, part, ("pytest", "-q", "--durations=10", *paths, *arguments))


def _parallel(step: Step, *, workers: int) -> Step:
    """These tests often wait for the kernel or for daemons, so three share two cores."""
    order = ["--no-loadscope-reorder"] if step.part == "e2e" else []  # its conftest.py sorts
    return step.refined([f"-n{workers}", "--dist=loadfile", *order], ["not alone"])


def _alone(step: Step) -> Step:
    return replace(step.refined(markers=["alone"]), title=f"{step.title} alone")


def _host(file: Path) -> Step:
    """The tests of one kind of host print the versions that they ran with."""
    part = file.stem.removeprefix("test_").replace("_", "-")
    return _pytest(part, "-s", folders=[f"hosts/{file.name}"])


_STATIC = (
    Step("static", "format", ("ruff", "format", "--check", ".")),
    Step("static", "lint", ("ruff", "check", ".")),
    Step("static", "types", ("mypy", "--num-workers=auto")),
    Step("static", "imports", ("lint-imports",)),
)
_UNIT = _pytest(
    "unit",
    "-nauto",
    "--dist=worksteal",
    "--hypothesis-profile=ci",  # no deadlines, which a busy machine would miss
    folders=["architecture", "properties", "unit"],
)
_SIMULATION = _pytest("simulation", "-nauto", "--maxschedchunk=2", "--timeout=1200")
_INTEGRATION = _pytest("integration", folders=["contract", "integration"])
_E2E = _pytest("e2e")
_SERIAL = tuple(
    replace(step, runs_alone=True)
    for step in (_alone(_INTEGRATION), _alone(_E2E), _pytest("upgrade"), _pytest("faults"))
)
_MACHINE = _pytest("machine", "--full")
_RELEASE = (
    *(*_STATIC, _UNIT, _SIMULATION),
    *(_parallel(_INTEGRATION, workers=3), _parallel(_E2E, workers=3)),
    *(*_SERIAL, _MACHINE),
    *map(_host, sorted((Path(__file__).parents[1] / "hosts").glob("test_*.py"))),
)
_DEFAULT = (
    *(*_STATIC, _UNIT),
    # One process has all tests of the shared cluster, which therefore starts only once.
    replace(
        _E2E.refined(markers=["not alone", "shared_cluster"]),
        title="e2e shared cluster",
        in_background=True,
    ),
    _parallel(_E2E, workers=2).refined(markers=["not shared_cluster"]),
    _parallel(_INTEGRATION, workers=2),
    # The serial steps mostly wait, and the simulation's time is virtual.
    replace(_SIMULATION, in_background=True, has_low_priority=True),
    *_SERIAL,
)
PARTS = tuple(dict.fromkeys(step.part for step in _RELEASE))
DEFAULT_PARTS = tuple(dict.fromkeys(step.part for step in _DEFAULT))


def check_tier() -> list[Step]:
    return [step.refined(markers=["not root"]) for step in default_tier(["static", "unit"])]


def default_tier(
    parts: Sequence[str] = DEFAULT_PARTS, *, machines: bool = False, full: bool = False
) -> list[Step]:
    steps = [
        step.refined(["--full"]) if full else step.refined(markers=["not release"])
        for step in _DEFAULT
        if step.part in parts
    ]
    return [*steps, _MACHINE] if machines else steps


def release_tier(parts: Sequence[str], fresh_seed: int) -> list[Step]:
    arguments = ["--full", f"--fresh-seed={fresh_seed}"]
    return [step.refined(arguments) for step in _RELEASE if step.part in (parts or PARTS)]

"""The steps of each tier. They run one after the other."""

from collections.abc import Sequence
from dataclasses import dataclass, replace


@dataclass(frozen=True)
class Step:
    """A command. `--release PART` selects the steps of a part."""

    part: str
    title: str
    command: tuple[str, ...]
    markers: tuple[str, ...] = ()
    """Expressions for `pytest -m`, which a test must all match."""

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


def _parallel_then_alone(step: Step, *arguments: str) -> tuple[Step, Step]:
    """These tests mostly wait for the kernel or for daemons, so three share two cores."""
    parallel = step.refined(["-n3", "--dist=loadfile", *arguments], ["not alone"])
    return parallel, replace(step.refined(markers=["alone"]), title=f"{step.title} alone")


_MACHINE = _pytest("machine", "--full")
STEPS = (
    Step("static", "format", ("ruff", "format", "--check", ".")),
    Step("static", "lint", ("ruff", "check", ".")),
    Step("static", "types", ("mypy", "--num-workers=auto")),
    Step("static", "imports", ("lint-imports",)),
    _pytest(
        "unit",
        "-nauto",
        "--dist=worksteal",
        "--hypothesis-profile=ci",  # no deadlines, which a busy machine would miss
        folders=["architecture", "properties", "unit"],
    ),
    _pytest("simulation", "-nauto", "--maxschedchunk=2", "--timeout=1200"),
    *_parallel_then_alone(_pytest("integration", folders=["contract", "integration"])),
    *_parallel_then_alone(_pytest("e2e"), "--no-loadscope-reorder"),  # its conftest.py sorts
    _pytest("upgrade"),
    _pytest("faults"),
    _MACHINE,
)
PARTS = tuple(dict.fromkeys(step.part for step in STEPS))


def check_tier() -> list[Step]:
    steps = [step for step in default_tier() if step.part in ("static", "unit")]
    return [step.refined(markers=["not root"]) for step in steps]


def default_tier(*, machines: bool = False, full: bool = False) -> list[Step]:
    steps = [
        step.refined(["--full"]) if full else step.refined(markers=["not release"])
        for step in STEPS
        if step is not _MACHINE
    ]
    return [*steps, _MACHINE] if machines else steps


def release_tier(parts: Sequence[str], fresh_seed: int) -> list[Step]:
    arguments = ["--full", f"--fresh-seed={fresh_seed}"]
    return [step.refined(arguments) for step in STEPS if step.part in (parts or PARTS)]

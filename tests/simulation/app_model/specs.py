"""The model's app: a routed `web` and a `worker`. Images and values name their faults."""

from typing import NamedTuple

SERVICES = ("worker", "web")
CRON = "report"
JOBS = ("migrate", CRON, "seed")
"""A job, a cron job, and a service that becomes a job because its task exits with 0."""
EXTRAS = ("cache", "queue", "seed")
"""The services that deploys add, remove and rename."""

REACHES = {"DB": SERVICES, "QUEUE": ("worker",), "key": SERVICES, "domain": ("web",)}
"""A variable of the Compose file, one for `--service`, a secret, and an added domain."""

CRASH = "crash"
"""Its tasks exit after a second."""
ERRORS = "errors"
"""Half of its requests fail, which only a canary notices."""
SILENT = "silent"
"""Its tasks run, but its URL does not respond."""
STACK = "stack"
"""The `MODE` in the file of `docker stack deploy`, which has no stored variables or secrets."""


class Spec(NamedTuple):
    """What a service runs. A setting that it does not have is empty."""

    image: str
    replicas: int = 1
    DB: str = ""
    QUEUE: str = ""
    key: str = ""
    domain: str = ""
    MODE: str = ""

    def has(self, fault: str, service: str) -> bool:
        """`crash-7` harms each service that gets it, and `crash.web-7` only `web`."""
        return any(text.startswith((f"{fault}-", f"{fault}.{service}-")) for text in self.task)

    @property
    def task(self) -> tuple[str, ...]:
        """The parts whose change replaces the tasks."""
        return self.image, self.DB, self.QUEUE, self.key, self.MODE

    @property
    def code(self) -> tuple[str, str]:
        """The parts that belong to the release."""
        return self.image, self.MODE

    def values(self) -> dict[str, str]:
        return {name: getattr(self, name) for name in REACHES}

    def __repr__(self) -> str:
        values = (f"{name}={value}" for name, value in [*self._asdict().items()][2:] if value)
        return f"<{' '.join((f'{self.replicas}x', self.image, *values))}>"


class Shape(NamedTuple):
    """What differs between two histories.

    Attributes:
        depends: `web` depends on `worker`.
        pauses: `worker` has `failure_action: pause`, so its failed update is not rolled back.
        free: the oracle does not follow the history. The shapes below need that.
        sleeps: `web` scales to zero.
        job: `worker` waits for the job `migrate`.
        cron: the job `report` runs every minute.
    """

    depends: bool = False
    pauses: bool = False
    free: bool = False
    sleeps: bool = False
    job: bool = False
    cron: bool = False

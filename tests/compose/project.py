"""One project on both engines: each step runs on both, and their results are compared.

Docker is the judge. A test states Docker's result, so that two engines that both fail, or do
nothing, do not pass as equal. Shoal then has to reach the same result, or a listed one.
"""

import subprocess
import textwrap
import time
from collections import Counter
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from tests.compose.differences import is_listed, missed
from tests.compose.engines import Engine
from tests.compose.observations import differences_of, facts_of
from tests.polling import eventually
from tests.project_files import write_files

Facts = Mapping[str, object]

_PATIENCE_SECONDS = 45
_QUIET_SECONDS = 7
"""Longer than Shoal's restart delay."""


class Project:
    """`name` is the test's name. Each engine has its own copy of the project's directory."""

    def __init__(self, name: str, app: str, docker: Engine, shoal: Engine) -> None:
        self.app = app
        self._name = name
        self._docker, self._shoal = self._engines = docker, shoal
        self._differences: list[str] = []
        self._counted = {engine: Counter[str]() for engine in self._engines}
        self._last_runs: dict[Engine, Counter[str]] = {}
        self._step = ""
        for engine in self._engines:
            (engine.directory / app).mkdir()

    # The project's files

    def write(self, compose: str = "", files: Mapping[str, str | bytes] | None = None) -> None:
        """Write `compose.yaml` and other files. `@HOME@` is a host path for the test's data."""
        for engine in self._engines:
            directory = engine.directory / self.app
            text = compose.replace("@HOME@", f"{directory}-home")
            write_files(
                directory, {**({"compose.yaml": text} if text else {}), **(files or {})}
            )

    def edit(self, old: str, new: str, file: str = "compose.yaml") -> None:
        """Change a file in place, so that Docker's bind mount of it shows the change."""
        for engine in self._engines:
            path = engine.directory / self.app / file
            assert old in path.read_text(), old
            path.write_text(path.read_text().replace(old, new))

    def local(self, script: str, prints: str = "", *, fact: str = "") -> None:
        """Run a shell script in the project's directory."""

        def output(engine: Engine) -> Facts:
            directory = engine.directory / self.app
            done = subprocess.run(
                ["sh", "-ec", script],
                cwd=directory,
                capture_output=True,
                text=True,
                check=False,
            )
            return {fact or script: _result(done)}

        self._compare(output, {fact or script: prints})

    # Commands

    def do(
        self, line: str, *more: str, status: int = 0, says: str = "", **variables: str
    ) -> None:
        """Run a command of Compose, such as `up web`, and compare the exit statuses.

        Shoal's output must contain `says`: a difference may be listed, but not silent.
        """
        command, *words = line.split()
        docker, shoal = self._on_both(
            lambda engine: engine.run(self.app, command, [*words, *more], variables)
        )
        self._step = line
        output = shoal.stdout + shoal.stderr
        print(f"$ {line}\n{output}")  # noqa: T201 - shown if the test fails
        assert docker.returncode == status, f"Docker, {line}: {docker.stdout}{docker.stderr}"
        found = differences_of(
            {f"{line}: status": status}, {f"{line}: status": shoal.returncode}
        )
        self._differences += found
        assert self._are_listed(found), f"{found}\n{output}"
        assert says in output, f"Shoal does not say {says!r}:\n{output}"

    def up(
        self, compose: str, files: Mapping[str, str | bytes] | None = None, **options
    ) -> None:
        self.write(compose, files)
        self.do("up", **options)

    def crash(self, service: str, code: int = 1) -> None:
        """Let the service's program exit by itself."""
        script = f"(sleep 1; kill -{'USR1' if code else 'USR2'} 1) >/dev/null 2>&1 &"
        self.do(f"exec {service} sh -c", script)
        self._step = f"exit {code} of {service}"

    def reboot(self, *, is_power_cut: bool = False) -> None:
        self._on_both(lambda engine: engine.reboot(is_power_cut=is_power_cut))
        self._step = "power cut" if is_power_cut else "reboot"

    # Observations

    def runs(self, **services: tuple[int, int]) -> None:
        """Compare how many containers run, and how many have started since the last call.

        A service that is left out has neither.
        """
        wanted = {name: counts for name, counts in services.items() if counts != (0, 0)}
        self._compare(self._runs, self._run_facts(wanted))
        for engine in self._engines:
            self._counted[engine] = self._last_runs[engine]

    def stays(self, **running: int) -> None:
        """Check that nothing starts or stops for a while."""
        time.sleep(_QUIET_SECONDS)
        self.runs(**{name: (count, 0) for name, count in running.items()})

    def order(self, action: str, *services: str) -> None:
        """Compare the order of the last `start` or `die` events."""

        def last(engine: Engine) -> Facts:
            found = engine.changes(self.app, action)[-len(services) :]
            return {f"order of {action}": " ".join(found)}

        self._compare(last, {f"order of {action}": " ".join(services)})

    def prints(self, line: str, *more: str, output: str, fact: str = "") -> None:
        """Compare the output of a command, which is repeated until it is as expected."""
        command, *words = line.split()
        fact = f"{self._step}: {fact or ' '.join([line, *more])}"
        self._compare(
            lambda engine: {fact: _result(engine.run(self.app, command, [*words, *more], {}))},
            {fact: textwrap.dedent(output).strip()},
        )

    def sh(self, service: str, script: str, output: str = "", *, fact: str = "") -> None:
        """Compare the output of a script in a service's container."""
        fact = fact or f"{service} $ {script}"
        self.prints(f"exec {service} sh -c", script, output=output, fact=fact)

    def get(self, port: int, page: str, *, on_loopback: bool = False) -> None:
        """Compare the page at a port of the first host: from outside, or from the host."""
        fact = f"{self._step}: {'loopback ' if on_loopback else ''}port {port}"

        def fetch(engine: Engine) -> Facts:
            inside = ["ip", "netns", "exec", engine.hosts.hosts["m1"]["netns"]]
            url = f"http://{'127.0.0.1' if on_loopback else engine.address}:{port}/"
            command = [*(inside if on_loopback else ()), "curl", "-sm3", "--noproxy", "*", url]
            done = subprocess.run(command, capture_output=True, text=True, check=False)
            return {fact: "closed" if done.returncode else done.stdout.strip()}

        self._compare(fetch, {fact: page})

    def look(self, service: str, *expected: str) -> None:
        """Compare all that `image/look` reports. Docker must have the `expected` lines."""
        docker, shoal = self._on_both(
            lambda engine: engine.run(self.app, "exec", [service, "look"], {})
        )
        assert docker.returncode == shoal.returncode == 0, docker.stderr + shoal.stderr
        facts = facts_of(docker.stdout)
        wanted = facts_of("\n".join(["file /proc=directory 555 0:0", *expected]))
        assert {fact: facts.get(fact) for fact in wanted} == wanted
        found = differences_of(facts, facts_of(shoal.stdout))
        self._differences += [f"{service} sees {difference}" for difference in found]

    # The verdict

    def check(self) -> None:
        """Fail for a difference that is not listed, and for an entry that no longer holds."""
        found = dict.fromkeys(d for d in self._differences if not is_listed(self._name, d))
        assert not found, "Docker => Shoal:\n" + "\n".join(found)
        assert not missed(self._name, self._differences), "listed, but not seen"

    def remove(self) -> None:
        variables = {"COMPOSE_PROFILES": "*", "COMPOSE_REMOVE_ORPHANS": "true"}
        self._docker.run(self.app, "down", ["--volumes", "--timeout=0"], variables)
        self._shoal.run(self.app, "down", ["--volumes", self.app], {})

    def _on_both[T](self, step: Callable[[Engine], T]) -> list[T]:
        with ThreadPoolExecutor() as threads:
            return list(threads.map(step, self._engines))

    def _compare(self, observe: Callable[[Engine], Facts], expected: Facts) -> None:
        eventually(lambda: observe(self._docker), expected.__eq__, _PATIENCE_SECONDS, 0.3)
        found: list[str] = []

        def agrees() -> bool:
            found[:] = differences_of(expected, observe(self._shoal))
            return self._are_listed(found)

        with suppress(AssertionError):  # `check` reports it, with the later differences
            eventually(agrees, seconds=_PATIENCE_SECONDS, pause=0.3)
        self._differences += found

    def _are_listed(self, differences: list[str]) -> bool:
        return all(is_listed(self._name, difference) for difference in differences)

    def _runs(self, engine: Engine) -> Facts:
        running = engine.running(self.app)
        self._last_runs[engine] = Counter(engine.changes(self.app, "start"))
        started = self._last_runs[engine] - self._counted[engine]
        return self._run_facts(
            {name: (running[name], started[name]) for name in running + started}
        )

    def _run_facts(self, counts: Mapping[str, tuple[int, int]]) -> Facts:
        return {
            f"{self._step}: {name}": f"{running} running, {started} started"
            for name, (running, started) in counts.items()
        }


def _result(done: subprocess.CompletedProcess[str]) -> str:
    status = f"[status {done.returncode}]" if done.returncode else ""
    return f"{done.stdout.strip()} {status}".strip()

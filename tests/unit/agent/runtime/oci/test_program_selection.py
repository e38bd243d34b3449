"""Choosing between runc and crun, and translating crun's errors to runc's."""

import os
from pathlib import Path

import pytest

from agent.runtime.oci.crun import Crun
from agent.runtime.oci.oci_program import OciProgram
from agent.runtime.oci.program_selection import Programs
from agent.runtime.oci.runc import Runc
from shoal.common.host.oci_runtimes import choose_default


@pytest.mark.parametrize(
    ("found", "v2", "asked", "default"),
    [
        ({"runc": "1.1.5", "crun": "1.8.1"}, True, "", "crun"),
        ({"runc": "1.1.5", "crun": "1.8.1"}, True, "runc", "runc"),
        ({"runc": "1.1.5", "crun": "1.8.1"}, False, "", "runc"),
        ({"runc": "1.1.5", "crun": "1.8.1"}, False, "crun", "crun"),
        ({"runc": "1.1.5", "crun": "0.17"}, True, "", "runc"),
        ({"runc": "1.4.5", "crun": "1.21"}, True, "", "runc"),
        ({"runc": "1.7.0", "crun": "1.21"}, True, "", "runc"),
        ({"runc": "1.4.5", "crun": "1.21"}, True, "crun", "crun"),
        ({"runc": "1.5.0", "crun": "1.21"}, True, "", "crun"),
        ({"runc": "1.4.5", "crun": "1.32"}, True, "", "crun"),
        ({"crun": "1.8.1"}, False, "", "crun"),
        ({"runc": "1.1.5"}, True, "crun", "runc"),
        ({}, True, "", "runc"),
    ],
)
def test_default_runtime_depends_on_versions_cgroups_and_config(
    found: dict[str, str], v2: bool, asked: str, default: str
) -> None:
    assert choose_default(found, v2=v2, configured=asked) == default


def test_container_keeps_the_runtime_that_created_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    installed = {Runc: "/x/runc", Crun: "/x/crun"}
    monkeypatch.setattr(OciProgram, "path", property(lambda self: installed[type(self)]))
    programs = Programs(tmp_path, "crun")
    (tmp_path / "runc/old").mkdir(parents=True)
    assert isinstance(programs.owner("old"), Runc)
    assert programs.owner("new") is None
    for asked, made in (("", Crun), ("oci", Crun), ("crun", Crun), ("runc", Runc)):
        assert isinstance(programs.choose(asked), made)
    (tmp_path / "crun/old").mkdir(parents=True)
    os.utime(tmp_path / "runc/old", (1, 1))
    assert isinstance(programs.owner("old"), Crun)
    programs.remove_state("old")
    assert programs.owner("old") is None
    installed[Crun] = ""
    assert isinstance(programs.choose("crun"), Runc)


@pytest.mark.parametrize(
    ("said", "command", "why", "code"),
    [
        (
            "a warning\nexecutable file `nosuch` not found in $PATH: No such file or directory",
            "nosuch",
            'exec: "nosuch": executable file not found in $PATH',
            127,
        ),
        (
            "executable file `/nosuch` not found in $PATH: No such file or directory",
            "/nosuch",
            'exec: "/nosuch": stat /nosuch: no such file or directory',
            127,
        ),
        (
            "open executable: Permission denied",
            "/etc/passwd",
            'exec: "/etc/passwd": permission denied',
            126,
        ),
        (
            "open executable: Operation not permitted",
            "/etc",
            'exec: "/etc": permission denied',
            126,
        ),
        (
            "executable file `/nosuch` not found: No such file or directory",
            "/nosuch",
            'exec: "/nosuch": stat /nosuch: no such file or directory',
            127,
        ),
        (
            "the path `/etc/passwd` exists but it is not executable: Operation not permitted",
            "/etc/passwd",
            'exec: "/etc/passwd": permission denied',
            126,
        ),
        (
            "the path `/etc` is not a regular file: Operation not permitted",
            "/etc",
            'exec: "/etc": permission denied',
            126,
        ),
    ],
)
def test_crun_exec_errors_are_translated_to_runcs(
    said: str, command: str, why: str, code: int, tmp_path: Path
) -> None:
    failure = Crun(tmp_path).exec_failure(said, {"args": [command, "x"]})
    assert failure.exit_code == code
    sentence = "OCI runtime exec failed: exec failed: unable to start container process"
    assert str(failure) == f"{sentence}: {why}: unknown"


def test_other_crun_errors_pass_through(tmp_path: Path) -> None:
    failure = Crun(tmp_path).create_failure("mount `/a` to `b`: Invalid argument\n", {})
    assert failure.exit_code == 128
    assert str(failure).endswith("create failed: mount `/a` to `b`: Invalid argument: unknown")

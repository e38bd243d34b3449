"""Which emulators count as platforms of the builder."""

from pathlib import Path

from agent.build.builder.runnable_platforms import emulator_advice, runnable_platforms
from agent.images.platforms import parse_platform


def test_only_enabled_emulators_with_fix_binary_flag_count(tmp_path: Path) -> None:
    entries = tmp_path / "fs/binfmt_misc"
    entries.mkdir(parents=True)
    (entries / "qemu-s390x").write_text("enabled\nflags: POCF\n")
    (entries / "qemu-riscv64").write_text("disabled\nflags: F\n")
    (entries / "qemu-ppc64le").write_text("enabled\nflags: OC\n")
    assert [str(platform) for platform in runnable_platforms(tmp_path)[1:]] == ["linux/s390x"]


def test_emulator_is_advised_until_it_is_registered(tmp_path: Path) -> None:
    foreign = parse_platform("linux/s390x")
    assert "cannot run linux/s390x programs" in emulator_advice(foreign, tmp_path)
    assert emulator_advice(runnable_platforms(tmp_path)[0], tmp_path) == ""
    (tmp_path / "fs/binfmt_misc").mkdir(parents=True)
    (tmp_path / "fs/binfmt_misc/qemu-s390x").write_text("enabled\nflags: POF\n")
    assert emulator_advice(foreign, tmp_path) == ""

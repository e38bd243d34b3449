"""Which emulators count as platforms of the builder."""

from pathlib import Path

from agent.build.buildkit.runnable_platforms import runnable_platforms


def test_only_enabled_emulators_with_fix_binary_flag_count(tmp_path: Path) -> None:
    entries = tmp_path / "fs/binfmt_misc"
    entries.mkdir(parents=True)
    (entries / "qemu-s390x").write_text("enabled\nflags: POCF\n")
    (entries / "qemu-riscv64").write_text("disabled\nflags: F\n")
    (entries / "qemu-ppc64le").write_text("enabled\nflags: OC\n")
    assert [str(platform) for platform in runnable_platforms(tmp_path)[1:]] == ["linux/s390x"]

"""Random build inputs, and changes of exactly one input that must change the image."""

import io
import os
import random
import shutil
import struct
import tarfile
from collections.abc import Callable
from pathlib import Path

_TIME = 1_700_000_000_123_456_789
"""Every file has this time, also after a change, so that only the cache key can notice it."""

CAPABILITY = struct.pack("<5I", 0x02000001, 1 << 10, 0, 0, 0)
_OTHER_STEPS = (
    "ENV OTHER=1",
    "ARG UNUSED=1",
    "LABEL other=1",
    "WORKDIR /work",
    "EXPOSE 80",
    "COPY other /other",
    "FROM {base}",
)
_DIRECTORY_COPIES = ("COPY src /out", "ADD src/ /out/", "COPY . /out/")
_FILE_COPIES = ("COPY src/*.txt /out/", "ADD src/?*.txt /out/")
_BUILDKIT_COPIES = (
    "COPY --link src /out",
    "COPY --parents src /out/",
    "COPY --exclude=none src /out",
    "RUN --mount=source=src,target=/in cp -a /in /out",
)
_THROUGH_STAGE = "FROM scratch AS files\nCOPY . /\nFROM {base}\nCOPY --from=files /src /out"
LAYERED_COPIES = (*_DIRECTORY_COPIES, _THROUGH_STAGE, _THROUGH_STAGE)


class Project:
    """A random context, and a Dockerfile with random steps around the one under test."""

    def __init__(self, root: Path, dice: random.Random, *, is_buildkit: bool) -> None:
        self.root, self.dice, self.is_buildkit = root, dice, is_buildkit
        self.base = "busybox"
        self.step = ""
        self.flags: list[str] = []
        self._before = dice.sample(_OTHER_STEPS, dice.randrange(3))
        self._after = dice.sample(_OTHER_STEPS[:3], dice.randrange(2))
        (root / "src" / "inner").mkdir(parents=True)
        (root / ".dockerignore").write_text("Dockerfile\n.dockerignore\n")
        names = [f"src/{number}{self.word()}.txt" for number in range(dice.randint(2, 4))]
        for name in ("other", "src/inner/file", *names):
            (root / name).write_text(self.word())
            (root / name).chmod(dice.choice((0o644, 0o600, 0o755)))
        self.file, self.second_file = (root / name for name in dice.sample(names, 2))

    def add_many_files(self) -> list[Path]:
        """Add enough files to `src` that its copy has several layers."""
        names = [f"{n % 40}/{n}" for n in range(400)] + [f"flat/{n}" for n in range(200)]
        files = [self.root / "src" / "many" / name for name in names]
        for file in files:
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(self.word())
        return files

    def word(self) -> str:
        return "".join(self.dice.choices("abcdefghijklmnopqrstuvwxyz", k=8))

    def copy_directory(self, *more: str) -> None:
        """Choose a step that puts `src` into the image."""
        buildkit = _BUILDKIT_COPIES if self.is_buildkit else ()
        self.step = self.dice.choice((*_DIRECTORY_COPIES, _THROUGH_STAGE, *buildkit, *more))

    def copy_files(self) -> None:
        """Choose a step that puts the text files of `src` into the image."""
        self.copy_directory(*_FILE_COPIES * 2)

    def write(self) -> str:
        """Write the Dockerfile and return it."""
        lines = ("FROM {base}", *self._before, self.step, *self._after)
        text = "\n".join(lines).replace("{base}", self.base) + "\n"
        (self.root / "Dockerfile").write_text(text)
        for path in self.root.rglob("*"):
            os.utime(path, ns=(_TIME, _TIME), follow_symlinks=False)
        return text


Edit = Callable[[], object]
Change = Callable[[Project], Edit]
"""Prepares a project for the first build, and returns the edit that follows it."""


def _file_content(project: Project) -> Edit:
    project.copy_files()
    return lambda: project.file.write_text(project.word())


def _file_name(project: Project) -> Edit:
    project.step = project.dice.choice(_FILE_COPIES)
    return lambda: project.file.rename(project.file.with_suffix(".x.txt"))


def _name_in_directory(project: Project) -> Edit:
    project.copy_directory()
    return lambda: (project.root / "src/inner").rename(project.root / "src/innes")


def _file_mode(project: Project) -> Edit:
    project.copy_files()
    return lambda: project.file.chmod(0o640)


def _file_removed(project: Project) -> Edit:
    project.copy_files()
    return project.file.unlink


def _empty_directory(project: Project) -> Edit:
    project.copy_directory()
    return (project.root / "src" / project.word()).mkdir


def _symlink_target(project: Project) -> Edit:
    project.copy_directory()
    link = project.root / "src" / "link"
    link.symlink_to(project.word())

    def edit() -> None:
        link.unlink()
        link.symlink_to(project.word())

    return edit


def _hard_link(project: Project) -> Edit:
    project.step = project.dice.choice((*_DIRECTORY_COPIES, *_FILE_COPIES))
    shutil.copy(project.file, project.second_file)

    def edit() -> None:
        project.second_file.unlink()
        project.second_file.hardlink_to(project.file)

    return edit


def _capability(project: Project) -> Edit:
    project.step = project.dice.choice((*_DIRECTORY_COPIES, *_FILE_COPIES, _THROUGH_STAGE))
    return lambda: os.setxattr(project.file, "security.capability", CAPABILITY)


def _copy_becomes_large(project: Project) -> Edit:
    project.step = project.dice.choice(LAYERED_COPIES)
    return project.add_many_files


def _copy_becomes_small(project: Project) -> Edit:
    _copy_becomes_large(project)()
    return lambda: shutil.rmtree(project.root / "src" / "many")


def _directory_becomes_small(project: Project) -> Edit:
    project.step = project.dice.choice(LAYERED_COPIES)
    files = project.add_many_files()
    return lambda: [file.unlink() for file in files[-90:]]


def _file_becomes_large(project: Project) -> Edit:
    _copy_becomes_large(project)()
    return lambda: project.file.write_text(project.word() * 200_000)


def _in_large_copy(change: Change) -> Change:
    """Return the change for a project with many files."""

    def with_many_files(project: Project) -> Edit:
        project.add_many_files()
        edit = change(project)
        if change in _OF_FILES.values():
            project.step = project.dice.choice(LAYERED_COPIES)
        return edit

    return with_many_files


def _dockerignore(project: Project) -> Edit:
    project.copy_files()
    file = project.root / ".dockerignore"
    return lambda: file.write_text(f"{file.read_text()}src/{project.file.name}\n")


def _write_archive(project: Project, **attributes: str) -> None:
    member = tarfile.TarInfo("member")
    member.size = 1
    member.pax_headers = {f"SCHILY.xattr.user.{name}": v for name, v in attributes.items()}
    with tarfile.open(project.root / "files.tar", "w") as archive:
        archive.addfile(member, io.BytesIO(b"x"))


def _attribute_in_stage(project: Project) -> Edit:
    project.step = "FROM scratch AS a\nADD files.tar /in/\nFROM {base}\nCOPY --from=a /in /out"
    _write_archive(project, note="one")
    return lambda: _write_archive(project, note="two")


def _base_image(project: Project) -> Edit:
    project.copy_files()
    return lambda: setattr(project, "base", "scratch")


def _step(template: str, before: str, after: str) -> Change:
    """Return a change that replaces `%` in the step template."""

    def change(project: Project) -> Edit:
        _write_archive(project)
        project.step = template.replace("%", before)
        return lambda: setattr(project, "step", template.replace("%", after))

    return change


def _flags(step: str, before: str, after: str) -> Change:
    """Return the change of the build command's flags, which are separated by `|`."""

    def change(project: Project) -> Edit:
        project.step, project.flags = step, before.split("|")
        return lambda: setattr(project, "flags", after.split("|"))

    return change


_OWNED = "FROM scratch AS a\nCOPY --chown=% src /src\nFROM {base}\nCOPY --from=a /src /out"
_TWO_STAGES = (
    "FROM scratch AS a\nCOPY other /file\nFROM scratch AS b\nCOPY src/inner/file /file\n"
)

_OF_FILES: dict[str, Change] = {
    "file content": _file_content,
    "file name": _file_name,
    "name in directory": _name_in_directory,
    "file mode": _file_mode,
    "file removed": _file_removed,
    "empty directory": _empty_directory,
    "symlink target": _symlink_target,
    "hard link": _hard_link,
    "capability": _capability,
    "dockerignore": _dockerignore,
}

CHANGES: dict[str, Change] = {
    **_OF_FILES,
    "extended attribute in stage": _attribute_in_stage,
    "base image": _base_image,
    "owner in stage": _step(_OWNED, "1:1", "1:2"),
    "source stage": _step(_TWO_STAGES + "FROM {base}\nCOPY --from=% /file /out", "a", "b"),
    "chown": _step("COPY --chown=% src /out", "1", "2"),
    "destination": _step("COPY other %", "/out", "/out/"),
    "ADD or COPY": _step("% files.tar /out/", "ADD", "COPY"),
    "ENV": _step("ENV %\nRUN echo $A > /out", 'A="1 B=2"', "A=1 B=2"),
    "USER": _step("USER %\nRUN id -u > /tmp/out", "1", "2"),
    "HEALTHCHECK option": _step("HEALTHCHECK --retries=% CMD true", "1", "2"),
    "argument boundaries": _step('RUN ["mkdir", "-p", %]', '"/a /b"', '"/a", "/b"'),
    "build argument": _flags("ARG A\nRUN echo $A > /out", "--build-arg=A=1", "--build-arg=A=2"),
    "label": _flags("COPY other /", "--label=a=1 b=2", "--label=a=1|--label=b=2"),
    "target": _flags(_TWO_STAGES, "--target=a", "--target=b"),
    "extra host": _flags(
        "RUN grep extra /etc/hosts > /out",
        "--add-host=extra:192.0.2.7",
        "--add-host=extra:192.0.2.8",
    ),
    "network": _flags("RUN ls /sys/class/net > /out", "--network=default", "--network=none"),
    "ulimit": _flags("RUN ulimit -n > /out", "--ulimit=nofile=500", "--ulimit=nofile=600"),
    "copy becomes large": _copy_becomes_large,
    "copy becomes small": _copy_becomes_small,
    "directory becomes small": _directory_becomes_small,
    "file becomes large": _file_becomes_large,
}
CHANGES |= {
    f"{name}, large": _in_large_copy(CHANGES[name])
    for name in (*_OF_FILES, "base image", "owner in stage", "chown")
}

BUILDKIT_CHANGES: dict[str, Change] = {
    "chmod": _step("COPY --chmod=% src /out", "700", "750"),
    "unpack": _step("ADD --unpack=% files.tar /out/", "true", "false"),
    "exclude": _step("COPY --exclude=% src /out", "inner", "*.txt"),
    "parents": _step("COPY --parents=% src/inner/file /out/", "true", "false"),
    "here-document name": _step("COPY <<% /out/\ntext\n%", "ONE", "TWO"),
    "here-document text": _step("RUN <<END\n#!/bin/sh\necho % > /out\nEND", "1", "2"),
    "mount source": _step("RUN --mount=source=%,target=/in cp -a /in /out", "src", "other"),
    "mount option": _step("RUN --mount=type=tmpfs,target=/t,size=% df /t > /out", "1m", "2m"),
    "files that fill a cache mount": _step(
        "FROM scratch AS seed\nCOPY % /file\nFROM {base}\n"
        "RUN --mount=type=cache,from=seed,target=/c cp /c/file /out",
        "other",
        "src/inner/file",
    ),
}
BUILDKIT_CHANGES |= {
    "chmod, large": _in_large_copy(BUILDKIT_CHANGES["chmod"]),
    "exclude, large": _in_large_copy(BUILDKIT_CHANGES["exclude"]),
    "parents, large": _in_large_copy(_step("COPY --parents=% src/many /out/", "true", "false")),
    "link, large": _in_large_copy(
        _step("RUN ln -s /tmp /out\nCOPY --link=% src /out/", "true", "false")
    ),
}

"""Parses and validates `develop.watch` rules. Unsupported keys are rejected."""

import posixpath
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import Any

import msgspec

from shoal.cli.build.code_binds import code_binds
from shoal.cli.build.file_listing import FileFilter
from shoal.cli.build.local_inputs import ignored_files
from shoal.cli.build.settings import build_settings
from shoal.cli.compose.project import Project
from shoal.cli.compose.relative_binds import relative_binds
from shoal.cli.watch.snapshots import Snapshot, take_snapshot
from shoal.model.compose.key_paths import check_keys, errors_at
from shoal.model.errors import InvalidArgument

REBUILD, RESTART = "rebuild", "restart"
SYNC, SYNC_RESTART, SYNC_EXEC = "sync", "sync+restart", "sync+exec"
_ACTIONS = (SYNC, SYNC_RESTART, SYNC_EXEC, RESTART, REBUILD)
_KEYS = ("path", "action", "target", "ignore", "include", "exec", "initial_sync")
_EDITOR_FILES = (
    *(".git", ".idea", ".DS_Store", "*~", ".#*", "#*#", ".*.sw[a-px]", "4913"),
    *("*___jb_old___", "*___jb_tmp___", ".*.kate-swp"),
)


class Command(msgspec.Struct, frozen=True, kw_only=True):
    """A command to run in a container, with the keys of `exec`."""

    command: Sequence[str]
    user: str = ""
    privileged: bool = False
    working_dir: str = ""
    environment: Mapping[str, str] = {}


class Rule(msgspec.Struct, frozen=True, kw_only=True, eq=False):
    """One entry of `develop.watch`. `first` is the state of its files before the deploy."""

    service: str
    action: str
    path: Path
    target: str
    command: Command | None
    initial_sync: bool
    filters: Sequence[FileFilter]
    first: Snapshot

    def in_container(self, path: str) -> str:
        """Map a snapshot path to its path in the container."""
        name = path or (self.path.name if self.target.endswith("/") else "")
        return posixpath.normpath(posixpath.join("/", self.target, name))


def watch_rules(project: Project, names: Iterable[str]) -> list[Rule]:
    """Return the watch rules. Call before the build, so that no change is missed.

    Raises:
        InvalidArgument: a rule is invalid, or there are no rules.
    """
    rules = []
    for name in names:
        sources = [bind.path_in(project.directory) for bind in code_binds(project, [name])]
        sources += [project.directory] * project.is_implied
        implied = [{"path": str(source), "action": REBUILD} for source in sources]
        develop = project.services[name].get("develop", {})
        with errors_at("services", name, "develop"):
            check_keys(develop, ("watch",))
        for at, entry in enumerate(develop.get("watch", implied)):
            with errors_at("services", name, "develop", "watch", at):
                _check(entry, project.services[name])
                rules.append(_rule(project, name, entry))
    if not rules:
        raise InvalidArgument(
            "nothing to watch: give a service `develop: {watch: [{path: ., action: rebuild}]}`"
        )
    return rules


def _check(entry: Mapping[str, Any], service: Mapping[str, Any]) -> None:
    check_keys(entry, _KEYS)
    action = entry.get("action", "")
    if action not in _ACTIONS:
        raise ValueError(f"`action` must be one of {', '.join(_ACTIONS)}")
    if "path" not in entry:
        raise ValueError("needs a `path` to watch")
    if "*" in entry["path"] and not Path(entry["path"]).exists():
        raise ValueError("`path` is a file or directory: put patterns into `include`")
    if action == REBUILD and "build" not in service:
        raise ValueError("rebuild needs a service with `build`")
    if action.startswith(SYNC) and not entry.get("target"):
        raise ValueError(f"{action} needs a `target` in the container")
    if (action == SYNC_EXEC) != bool(entry.get("exec", {}).get("command")):
        raise ValueError(f"use the action {SYNC_EXEC} together with `exec.command`")


def _rule(project: Project, name: str, entry: Mapping[str, Any]) -> Rule:
    path = Path(entry["path"])
    filters = [
        FileFilter(f"**/{pattern}" for pattern in _EDITOR_FILES),
        FileFilter((*entry.get("ignore", ()), *project.private_files)),
        *_not_in_image(project, name, path),
    ]
    if entry.get("include"):
        filters.append(FileFilter(("**", *(f"!{pattern}" for pattern in entry["include"]))))
    try:
        first = take_snapshot(path, filters)
    except OSError as error:
        raise ValueError(f"cannot read {error.filename}: {error.strerror}") from error
    return Rule(
        service=name,
        action=REBUILD if _needs_deploy(project, name, entry) else entry["action"],
        path=path,
        target=entry.get("target", ""),
        command=_command(entry["exec"], project) if entry.get("exec") else None,
        initial_sync=entry.get("initial_sync", entry.get("x-initialSync") is True),
        filters=filters,
        first=first,
    )


def _needs_deploy(project: Project, name: str, entry: Mapping[str, Any]) -> bool:
    """Whether the rule's files come from a bind mount, which only a deploy updates.

    A sync into the bind's volume would count as the app's own writes, which deploys keep.
    """
    path, target = Path(entry["path"]), posixpath.join("/", entry.get("target", ""))
    for bind in relative_binds(project.document):
        source = bind.path_in(project.directory)
        if bind.service != name or not path.is_relative_to(source):
            continue
        if entry["action"] == RESTART and bind.source not in project.files:
            return True
        mounted = PurePosixPath(bind.target) / path.relative_to(source)
        if entry["action"] in (SYNC, SYNC_RESTART) and PurePosixPath(target) == mounted:
            return True
    return False


def _not_in_image(project: Project, name: str, path: Path) -> list[FileFilter]:
    """Return the `.dockerignore` filter, unless it excludes the watched path itself."""
    if "build" not in project.services[name]:
        return []
    settings = build_settings(project, name)
    if not path.is_relative_to(settings.context):
        return []
    # Watch the Dockerfile even if it is excluded from the context.
    lines = [*ignored_files(settings), f"!{settings.dockerfile}"]
    ignored = FileFilter(lines, path.relative_to(settings.context).parts)
    return [] if ignored.ignores("") else [ignored]


def _command(hook: Mapping[str, Any], project: Project) -> Command:
    check_keys(hook, Command.__struct_fields__)
    environment = {
        name: project.environment[name] if value is None else value
        for name, value in hook.get("environment", {}).items()
        if value is not None or name in project.environment
    }
    return msgspec.convert({**hook, "environment": environment}, Command)

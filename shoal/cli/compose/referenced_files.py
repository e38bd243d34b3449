"""Reads the files that a merged document names: variables, labels, secrets, configs, binds."""

import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from shoal.cli.compose.dotenv import parse_raw
from shoal.cli.compose.file_reader import FileReader, read_file
from shoal.model.compose.key_paths import KeyPath, WrongValue, check_keys, errors_at

_SECCOMP_FILE = re.compile(r"seccomp[=:](?!unconfined$|builtin$|\{)(.+)")


def with_env_and_label_files(
    name: str, written: Mapping[str, Any], variables: Mapping[str, str], reader: FileReader
) -> dict[str, Any]:
    """Return a service with `env_file` and `label_file` replaced by what the files say."""
    service = dict(written)
    own = service.get("environment", {})
    visible = {key: each for key, each in own.items() if each is not None} | dict(variables)
    environment: dict[str, str] = {}
    for at, entry in enumerate(service.pop("env_file", ())):
        with errors_at("services", name, "env_file", at):
            environment = _add_env_file(environment, entry, visible, reader)
    if environment:
        service["environment"] = environment | own
    labels: dict[str, str] = {}
    for at, path in enumerate(service.pop("label_file", ())):
        with errors_at("services", name, "label_file", at):
            labels = reader.dotenv(Path(path), {}, labels)
    if labels:
        service["labels"] = labels | service.get("labels", {})
    return service


def _add_env_file(
    earlier: dict[str, str],
    entry: Mapping[str, Any],
    variables: Mapping[str, str],
    reader: FileReader,
) -> dict[str, str]:
    check_keys(entry, ("path", "required", "format"))
    path, file_format = Path(entry["path"]), entry.get("format", "")
    if file_format not in ("", "raw"):
        raise ValueError(f"unknown format {file_format!r}: use raw, or leave it out")
    if not entry.get("required", True) and not path.exists():
        return earlier
    if file_format:
        return earlier | parse_raw(reader.text(path), reader.name(path), variables)
    return reader.dotenv(path, variables, earlier)


def files_for_manager(document: Mapping[str, Any], directory: Path) -> dict[str, bytes]:
    """Read the files of secrets, configs, seccomp profiles and read-only relative binds."""
    found = {}
    for place, path in (*_secrets_and_configs(document), *_service_files(document, directory)):
        if path not in found:
            with errors_at(*place):
                found[path] = read_file(directory / path, path)
    return found


def _secrets_and_configs(document: Mapping[str, Any]) -> Iterator[tuple[KeyPath, str]]:
    for kind in ("secrets", "configs"):
        for name, each in document.get(kind, {}).items():
            if sum(key in each for key in ("file", "environment", "content")) > 1:
                raise WrongValue((kind, name), "use only one of file, environment and content")
            if "environment" in each:
                raise WrongValue(
                    (kind, name, "environment"),
                    f"the variable {each['environment']} is not set: add it to .env",
                )
            if "file" in each and not each.get("external"):
                yield (kind, name, "file"), each["file"]


def _service_files(
    document: Mapping[str, Any], directory: Path
) -> Iterator[tuple[KeyPath, str]]:
    for name, service in document["services"].items():
        for at, option in enumerate(service.get("security_opt", ())):
            if match := _SECCOMP_FILE.fullmatch(option):
                yield ("services", name, "security_opt", at), match[1]
        for at, mount in enumerate(service.get("volumes", ())):
            is_relative = mount["type"] == "bind" and mount["source"].startswith(".")
            if (
                is_relative
                and mount.get("read_only")
                and (directory / mount["source"]).is_file()
            ):
                yield ("services", name, "volumes", at), mount["source"]

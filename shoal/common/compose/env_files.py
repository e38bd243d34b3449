"""Reads the `env_file` and `label_file` of a service."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from shoal.common.compose.file_reader import FileReader
from shoal.model.compose.key_paths import check_keys, errors_at


def with_env_and_label_files(
    name: str, written: Mapping[str, Any], variables: Mapping[str, str], reader: FileReader
) -> dict[str, Any]:
    """Return a service with its `env_file` and `label_file` contents inlined."""
    service = dict(written)
    own = service.get("environment", {})
    visible = {key: value for key, value in own.items() if value is not None} | dict(variables)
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
    if not entry.get("required", True) and not reader.files.has(path):
        return earlier
    if file_format:
        return earlier | reader.raw_variables(path, variables)
    return reader.dotenv(path, variables, earlier)

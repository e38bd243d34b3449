"""Reads the files of one project, and remembers them to say where a value comes from."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from shoal.cli.compose.dotenv import parse_dotenv
from shoal.cli.compose.project import STDIN
from shoal.model.compose.interpolation import Interpolator
from shoal.model.compose.key_paths import WrongValue
from shoal.model.compose.yaml_documents import YamlDocument, parse_documents
from shoal.model.errors import InvalidArgument
from shoal.model.text_encoding import decode_text

_MAX_SIZE = 4 << 20


def read_file(path: Path, name: str) -> bytes:
    """Return the content of a small file or pipe. `name` is what messages call it.

    Raises:
        InvalidArgument: it cannot be read, or is too large.
    """
    try:
        with path.open("rb") as file:
            return _within_limit(file.read(_MAX_SIZE + 1), name)
    except OSError as error:
        raise InvalidArgument(f"cannot read {name}: {error.strerror}") from error


def _within_limit(content: bytes, name: str) -> bytes:
    if len(content) > _MAX_SIZE:
        raise InvalidArgument(f"{name} is larger than {_MAX_SIZE >> 20} MiB")
    return content


class FileReader:
    """Messages name files relative to `directory`. Each text is read once: it may be a pipe."""

    def __init__(self, directory: Path, stdin: bytes) -> None:
        self.interpolator = Interpolator()
        self.warnings: list[str] = []
        self._directory = directory
        self._stdin = stdin
        self._texts: dict[Path, str] = {}
        self._documents: dict[Path, list[YamlDocument]] = {}

    def name(self, path: Path) -> str:
        if path == Path(STDIN):
            return "standard input"
        is_inside = path.is_relative_to(self._directory)
        return str(path.relative_to(self._directory) if is_inside else path)

    def text(self, path: Path) -> str:
        if path not in self._texts:
            name = self.name(path)
            is_stdin = path == Path(STDIN)
            content = _within_limit(self._stdin, name) if is_stdin else read_file(path, name)
            self._texts[path] = decode_text(content, name)
        return self._texts[path]

    def documents(self, path: Path) -> list[YamlDocument]:
        if path not in self._documents:
            self._documents[path] = parse_documents(self.text(path), self.name(path))
        return self._documents[path]

    def dotenv(
        self, path: Path, variables: Mapping[str, str], earlier: Mapping[str, str]
    ) -> dict[str, str]:
        """Read a file with `parse_dotenv`."""
        return parse_dotenv(
            self.text(path), self.name(path), self.interpolator, variables, earlier
        )

    def add_variables(
        self, variables: Mapping[str, str], files: Iterable[Path]
    ) -> dict[str, str]:
        """Return `variables` and what files add to them. Of two files, the later one wins."""
        found: dict[str, str] = {}
        for path in files:
            found = self.dotenv(path, variables, found)
        return {**found, **variables}

    @contextmanager
    def with_positions(self, *documents: YamlDocument) -> Iterator[None]:
        """Add file and line to a WrongValue. Without `documents`, all are searched."""
        try:
            yield
        except WrongValue as error:
            path = error.path
            known = documents or [each for file in self._documents.values() for each in file]
            best = max(reversed(known), key=lambda each: len(each.known_part(path)))
            raise InvalidArgument(
                f"{best.position(path)}: {error}", field=error.field
            ) from error


def default_env_files(directory: Path) -> list[Path]:
    """Return a directory's `.env`, if any. A directory of that name is a Python environment."""
    path = directory / ".env"
    return [path] if path.exists() and not path.is_dir() else []

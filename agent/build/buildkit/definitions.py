"""Images and remote sources in BuildKit's operation graphs (LLB). Pure.

Clients pass the result of one build to another in this form, as `docker buildx bake` does for
`contexts = { base = "target:other" }`. They also use it to read files of a remote context.
"""

import hashlib
import posixpath
from typing import Any
from urllib.parse import quote, urlencode

import msgspec
from google.protobuf.message import DecodeError

from proto.buildkit import ops_pb2
from shoal.model.errors import InvalidArgument, Unimplemented

IMAGE = "docker-image://"
"""The prefix of an image name or ID in graphs and named contexts."""


class RemoteSource(msgspec.Struct, frozen=True):
    """Files at a URL; `file_name` is empty for a repository or an archive to unpack."""

    url: str
    file_name: str = ""


def definition_of(image_id: str) -> Any:
    """Return a graph whose result is an image of this host."""
    source = ops_pb2.Op(source=ops_pb2.SourceOp(identifier=f"{IMAGE}{image_id}"))
    content = source.SerializeToString()
    digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
    result = ops_pb2.Op(inputs=[ops_pb2.Input(digest=digest)])
    return ops_pb2.Definition(
        **{"def": [content, result.SerializeToString()]},
        metadata={digest: ops_pb2.OpMetadata(caps={"source.image": True})},
    )


def image_of(definition: Any) -> str:
    """Return the id of the image that a graph from `definition_of` names.

    Raises:
        InvalidArgument: it is not a valid graph.
        Unimplemented: it has other operations.
    """
    operations = _operations(definition)
    sources = [operation.source.identifier for operation in operations if not operation.inputs]
    if len(operations) != 2 or len(sources) != 1 or not sources[0].startswith(IMAGE):
        raise Unimplemented("a build's input can only be the result of another build")
    return str(sources[0].removeprefix(IMAGE))


def remote_source_of(definition: Any) -> RemoteSource:
    """Parse an LLB graph that only fetches files from a Git repository or a URL.

    Raises:
        InvalidArgument: it is not a valid graph.
        Unimplemented: it has other operations.
    """
    operations = _operations(definition)[:-1]  # the last one only names the result
    copies = [action.copy for operation in operations[1:] for action in operation.file.actions]
    if (len(operations), [copy.dest for copy in copies]) in ((1, []), (2, ["/"])):
        source = operations[0].source
        if source.identifier.startswith("git://") and all(
            copy.dirCopyContents for copy in copies
        ):
            return RemoteSource(_git_url(source, copies[0].src if copies else ""))
        if source.identifier.startswith(("http://", "https://")):
            if not copies:
                return RemoteSource(
                    source.identifier, source.attrs.get("http.filename", "context")
                )
            if copies[0].attemptUnpackDockerCompatibility:
                return RemoteSource(source.identifier)
    raise Unimplemented(
        "graphs of operations (LLB) are not supported, except for the files at one URL: build"
        " a Dockerfile"
    )


def _git_url(source: Any, directory: str) -> str:
    address, _, fragment = source.identifier.partition("#")
    ref, _, above = fragment.partition(":")
    options = {
        "ref": ref,
        "subdir": posixpath.join(above, directory.strip("/")).rstrip("/"),
        "checksum": source.attrs.get("git.checksum"),
        "keep-git-dir": source.attrs.get("git.keepgitdir"),
        "submodules": "false" if source.attrs.get("git.skipsubmodules") == "true" else "",
    }
    query = urlencode(
        {name: value for name, value in options.items() if value}, quote_via=quote
    )
    return f"{source.attrs.get('git.fullurl', address)}?{query}".rstrip("?")


def _operations(definition: Any) -> list[Any]:
    try:
        return [ops_pb2.Op.FromString(encoded) for encoded in getattr(definition, "def")]
    except DecodeError as error:
        raise InvalidArgument(f"the build's input cannot be read: {error}") from error

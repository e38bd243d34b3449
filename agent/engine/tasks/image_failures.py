"""Tells the image store about a task's failure, since a damaged image may be the cause."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from agent.engine.container import Container
from agent.images.on_disk.suspects import Suspect
from agent.runtime.task_controller import OwnerEnded, RuntimeFailure
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.formats.registry_auth import RegistryAuth
from shoal.model.stored_causes import ENDS_BY_HOST, parse_cause

OnFailure = Callable[[Suspect], Sequence[Path]]
"""Counts a failure against an image, and returns the files that the image is known to lack."""


class ImageFailures:
    """Counts one task's failure against its images. `auth` is for the main image."""

    def __init__(self, auth: Callable[[], RegistryAuth | None], on_failure: OnFailure) -> None:
        self._on_failure = on_failure
        self._auth = auth

    @contextmanager
    def counted(self, container: Container, name: str) -> Iterator[None]:
        """Count an error of the block, and add known damage to its message."""
        try:
            yield
        except OwnerEnded, Unavailable:
            raise
        except ClusterError as error:
            failure = error if isinstance(error, RuntimeFailure) else RuntimeFailure(str(error))
            if failure.retryable or _has_other_cause(container):
                raise
            suspects = self._suspects(container, name)
            lost = [file for suspect in suspects for file in self._on_failure(suspect)]
            if not lost:
                raise
            raise RuntimeFailure(
                f"{error}; its image is damaged on this node, which has lost {lost[0]}",
                exit_code=failure.exit_code,
            ) from error

    def _suspects(self, container: Container, name: str) -> list[Suspect]:
        auth = None
        with suppress(RuntimeFailure):  # unreadable credentials fail the task's pull
            auth = self._auth()
        mounted = dict.fromkeys(mount.image for mount in container.record.mounts if mount.image)
        mounted.pop(container.record.image_id, None)
        return [
            Suspect(image_id=container.record.image_id, name=name, auth=auth),
            *(Suspect(image_id=image_id, name=image_id) for image_id in mounted),
        ]


def _has_other_cause(container: Container) -> bool:
    """Whether the host has ended the container."""
    state = container.state
    return state.oom_killed or parse_cause(state.error).kind in ENDS_BY_HOST

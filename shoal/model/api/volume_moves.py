"""The requests and events of the passes in which a volume moves to another node."""

from collections.abc import Mapping
from datetime import timedelta

from msgspec import field

from shoal.model.formats.json_names import FullJSON
from shoal.model.volumes.copy_progress import CopyProgress

PARTIAL_COPY_TIME = timedelta(hours=24)
"""How long a node keeps the copy of an interrupted move."""


class MovePass(FullJSON, frozen=True, kw_only=True):
    """A request to bring the partial copy of `volume` on `target` up to date.

    Attributes:
        hold: the hold that has stopped the volume's tasks. The pass is then the final one.
        token: from the final pass. Nothing is copied; the copy becomes the target's volume.
        is_whole: needs no partial copy: an archive of all files becomes the target's volume.
        is_of_images: nothing is copied; the target fetches the images of the volume's services.
        force: the target's volume may have files, which are replaced.
        size: the volume's bytes, for the progress.
    """

    volume: str
    source: str
    target: str
    hold: str = ""
    token: str = ""
    is_whole: bool = False
    is_of_images: bool = False
    force: bool = False
    size: int | None = None


class MoveEvent(FullJSON, frozen=True, kw_only=True):
    """A line of a pass's response. The last one `is_done`, or has an `error` or an `obstacle`.

    Attributes:
        error: why the pass was interrupted. The partial copy is kept.
        obstacle: why only a whole copy can move the volume. The partial copy is deleted.
        token: after the final pass, names the completed copy.
        image: the image that the target is fetching.
        warning: why the target has not fetched an image.
    """

    progress: CopyProgress | None = None
    is_done: bool = False
    error: str = ""
    obstacle: str = ""
    token: str = ""
    image: str = ""
    warning: str = ""

    @property
    def is_last(self) -> bool:
        return self.is_done or bool(self.error or self.obstacle)


class MoveSwap(FullJSON, frozen=True, kw_only=True):
    """A request to a node to make a partial copy its volume, with `labels` if that is new."""

    token: str
    labels: Mapping[str, str] = field(default_factory=dict)

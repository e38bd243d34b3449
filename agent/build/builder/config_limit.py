"""Limits the size of a build's image configurations, which stay in the agent's memory."""

import msgspec

from agent.images.image import Image
from agent.images.image_maker import Draft, image_config
from agent.images.manifest import DOCUMENT_LIMIT
from shoal.model.errors import InvalidArgument

_MAX_TOTAL = 16 << 20
_ENTRY_SIZE = 48
"""Memory overhead counted for each port, label or variable."""


class ConfigLimit:
    """Limits the total size of the config fields that the steps of one build change."""

    def __init__(self) -> None:
        self._total = 0

    def check(self, parent: Image | None, draft: Draft) -> None:
        """Add a step's config changes to the total, before the step runs.

        Raises:
            InvalidArgument: the step's config, or the build's total, would be too large.
        """
        encode = msgspec.json.encode
        before = msgspec.to_builtins(parent.config) if parent is not None else {}
        self._total += len(draft.created_by)
        for name, value in image_config(draft.config).items():
            if (text := encode(value)) != encode(before.get(name)):
                entries = 0 if isinstance(value, str) else len(value)
                self._total += len(text) + entries * _ENTRY_SIZE
        history = parent.history if parent is not None else ()
        if len(encode((history, draft.created_by, draft.step, draft.config))) > DOCUMENT_LIMIT:
            limit = f"the image's configuration would exceed {DOCUMENT_LIMIT >> 20} MiB"
        elif self._total > _MAX_TOTAL:
            limit = f"the steps add more than {_MAX_TOTAL >> 20} MiB to image configurations"
        else:
            return
        raise InvalidArgument(
            f"{limit}: use files instead of large values, and EXPOSE fewer ports"
        )

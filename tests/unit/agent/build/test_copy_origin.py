"""An error of the image that `COPY --from` names keeps its class."""

from unittest.mock import Mock

import pytest

from agent.build.builder.copy_step import BuildFiles
from shoal.model.access.privileges import refuse_outside
from shoal.model.errors import PermissionDenied


async def test_refused_origin_is_named_in_the_refusal() -> None:
    async def resolve(_origin: str) -> None:
        refuse_outside("the build asks for", ["an OCI layout"])

    said = "invalid from flag value base: the build asks for an OCI layout: that needs a user"
    with pytest.raises(PermissionDenied, match=said):
        async with BuildFiles.mount_origin(Mock(_resolve_from=resolve), "base"):
            pass

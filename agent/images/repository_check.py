"""Looks up an image by a user-supplied name, checking its repository. Pure.

The store looks up `NAME@DIGEST` by the digest alone. Services need that, because a built image
copied to another node has no name there, or only the name from another service.
"""

from collections.abc import Callable

from agent.images.image import Image
from shoal.model.errors import NotFound
from shoal.model.formats.image_reference import parse_reference
from shoal.model.stored_causes import Why


def find_in_repository(find: Callable[[str], Image], text: str) -> Image:
    """Look up an image; `NAME@DIGEST` must match a repository of a named image.

    Raises:
        NotFound: this host has no such image in the repository of `NAME@DIGEST`.
    """
    image = find(text)
    if "@" in text and image.names:
        wanted = parse_reference(text)
        if all(parse_reference(name).name != wanted.name for name in image.names):
            raise NotFound(Why.NO_IMAGE(wanted.familiar).text)
    return image

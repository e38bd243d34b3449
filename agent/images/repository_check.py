"""Looks up an image by a user-supplied name, checking its repository. Pure.

The store finds `NAME@DIGEST` by the digest alone. Services need that: the copy of a built image
on another node has no name, or only one that another service gave it.
"""

from collections.abc import Callable

from agent.images.image import Image
from shoal.model.errors import NotFound
from shoal.model.formats.image_reference import parse_reference


def find_in_repository(find: Callable[[str], Image], text: str) -> Image:
    """Return the image that `find` finds, unless all its names are of other repositories.

    Raises:
        NotFound: this host has no such image in the repository of `NAME@DIGEST`.
    """
    image = find(text)
    if "@" in text and image.names:
        wanted = parse_reference(text)
        if all(parse_reference(name).name != wanted.name for name in image.names):
            raise NotFound(f"No such image: {wanted.familiar}")
    return image

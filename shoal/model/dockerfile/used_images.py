"""Finds the images that a Dockerfile uses in FROM and `--from`. Pure."""

from collections.abc import Mapping

from shoal.model.dockerfile import stages, words
from shoal.model.dockerfile.build_args import BuildArgs
from shoal.model.dockerfile.context_paths import needed_stages
from shoal.model.dockerfile.stage_references import find_stage, references
from shoal.model.dockerfile.stages import Dockerfile


def used_images(
    dockerfile: Dockerfile, build_args: Mapping[str, str], target: str
) -> list[str]:
    """Return the image names in FROM and `--from` that a target needs.

    Automatic arguments such as TARGETARCH are empty here: only the builder knows them.

    Raises:
        InvalidArgument: the target or an argument is invalid.
    """
    arguments = BuildArgs(build_args, automatic={})
    for instruction in dockerfile.global_args:
        known = arguments.global_values()
        arguments.declare_global(arguments.expand(instruction, known, dockerfile.escape).pairs)
    found = []
    every = dockerfile.stages
    for number in sorted(needed_stages(every, stages.target_number(dockerfile, target))):
        base = words.expand(every[number].image, arguments.global_values(), dockerfile.escape)
        if find_stage(every[:number], base) is None:
            found.append(base)
        for step in every[number].steps:
            found += [name for name in references(step) if find_stage(every, name) is None]
    return list(dict.fromkeys(found))

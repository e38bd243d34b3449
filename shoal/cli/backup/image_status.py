"""Shows whether the scheduled backups have the images that no registry has."""

from shoal.common.error_text import printable
from shoal.model.cluster_backups import ImageBackupStatus
from shoal.model.errors import FailedPrecondition


def print_images(images: ImageBackupStatus | None) -> None:
    if images is None:
        return
    line = f"Images:   {images.stored} stored that no registry has"
    if images.unsaved_apps:
        line += f"; not those of {', '.join(images.unsaved_apps)}"
        if images.lacks_restic:
            line += ": run `apt-get install restic` on the managers"
    print(printable(line))


def check_images(images: ImageBackupStatus | None) -> None:
    if images is not None and images.error:
        raise FailedPrecondition(f"the backup of images has failed: {images.error}")

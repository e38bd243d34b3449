"""The images of the projects: busybox, the scripts in `image`, and glibc's resolver."""

import shutil
import subprocess
from pathlib import Path

from tests.e2e.cluster import Cluster
from tests.e2e.images.program_image import copy_program, import_directory
from tests.project_files import write_files

_SERVE = ("ENV PATH=/bin:/usr/bin", 'CMD ["serve"]')
_SETTINGS = {
    "app:1": ("ENV VERSION=1",),
    "app:2": ("ENV VERSION=2",),
    "app:volume": ("VOLUME /data",),
    "app:user": ("USER app", "WORKDIR /home/app", "EXPOSE 80", 'ENTRYPOINT ["env", "A=image"]'),
}
_FILES = {
    "etc/passwd": "root:x:0:0::/root:/bin/sh\napp:x:1000:1000::/home/app:/bin/sh\n",
    "etc/group": "root:x:0:\naudio:x:29:app\nvideo:x:44:\napp:x:1000:\n",
    "etc/nsswitch.conf": "hosts: files dns\n",
    "etc/host.conf": "multi on\n",
    "data/from-image": "from the image\n",
    "home/app/profile": "",
    "root/profile": "",
    "run/lock": "",
}


def write_root(root: Path) -> None:
    write_files(root, _FILES)
    shutil.copytree(Path(__file__).with_name("image"), root / "bin")
    shutil.copy("/bin/busybox", root / "bin")
    for name in subprocess.check_output(["/bin/busybox", "--list"], text=True).split():
        if name != "busybox":
            (root / "bin" / name).symlink_to("busybox")
    copy_program(Path("/usr/bin/getent"), root, "/usr/bin/getent")
    (root / "tmp").mkdir()
    (root / "tmp").chmod(0o1777)
    (root / "var").mkdir()
    (root / "var/run").symlink_to("../run")
    root.chmod(0o755)
    subprocess.run(["chown", "-R", "1000:1000", root / "data", root / "home/app"], check=True)


def import_images(hosts: Cluster, root: Path) -> None:
    """Import the images on m1. Other nodes fetch them from there."""
    for name, settings in _SETTINGS.items():
        import_directory(hosts, "m1", root, name, *settings, *_SERVE)

"""BuildKit outputs: images, archives, files and registry pushes."""

import base64
import json
import subprocess
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.buildkit_client import BuildKitClient
from tests.e2e.cluster import Cluster
from tests.e2e.host_registry import LOGIN, registry_on

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

FILES = """
FROM busybox AS made
RUN mkdir /out && echo 1 > /out/a && ln /out/a /out/again && ln -s a /out/link
FROM scratch
COPY --from=made /out /
COPY given /
"""


@pytest.fixture
def context(tmp_path: Path) -> Path:
    found = tmp_path / "context"
    found.mkdir()
    (found / "Dockerfile").write_text(FILES)
    (found / "given").write_text("2" * 3_000_000)
    return found


def test_local_and_tar_outputs_contain_result_files(
    client: BuildKitClient, context: Path, tmp_path: Path
) -> None:
    directory, archive = tmp_path / "out", tmp_path / "out.tar"
    directory.mkdir()
    client.metadata(context, "", f"--output={directory}", f"--output=type=tar,dest={archive}")
    assert sorted(path.name for path in directory.iterdir()) == ["a", "again", "given", "link"]
    assert (directory / "link").read_text() == (directory / "again").read_text() == "1\n"
    assert (directory / "given").read_text() == "2" * 3_000_000
    with tarfile.open(archive) as opened:
        assert sorted(opened.getnames()) == ["a", "again", "given", "link"]


def test_only_final_images_are_listed(
    host: Cluster, client: BuildKitClient, context: Path
) -> None:
    """Images of stages and of cache-only builds are not listed."""
    before = set(host.docker("m1", "images", "-q").splitlines())
    client.metadata(context, "", "--output=type=cacheonly")
    assert set(host.docker("m1", "images", "-q").splitlines()) == before
    built = client.metadata(context, "")
    added = set(host.docker("m1", "images", "-q", "--no-trunc").splitlines())
    assert built["containerimage.digest"] in added
    assert len(added) == len(before) + 1
    host.docker("m1", "rmi", built["containerimage.digest"])


@pytest.mark.slow
def test_docker_and_oci_archives_can_be_loaded(
    host: Cluster, client: BuildKitClient, context: Path, tmp_path: Path
) -> None:
    archives = [tmp_path / "docker.tar", tmp_path / "oci.tar"]
    outputs = [f"--output=type={path.stem},dest={path}" for path in archives]
    built = client.metadata(context, "made/elsewhere:1", *outputs, "--label=a=b")
    assert "elsewhere" not in host.docker("m1", "images")
    for archive in archives:
        assert "made/elsewhere:1" in host.docker("m1", "load", "-i", str(archive))
        [about] = json.loads(host.docker("m1", "inspect", "made/elsewhere:1"))
        assert about["Id"] == built["containerimage.config.digest"]
        assert about["Config"]["Labels"] == {"a": "b"}
        host.docker("m1", "rmi", "made/elsewhere:1")
    with tarfile.open(archives[1]) as opened:
        index = json.load(opened.extractfile("index.json"))  # type: ignore[arg-type]
        digest = index["manifests"][0]["digest"]
        assert digest == built["containerimage.digest"]
        blob = opened.extractfile(f"blobs/sha256/{digest[7:]}")
        manifest = json.load(blob)  # type: ignore[arg-type]
    assert {layer["mediaType"] for layer in manifest["layers"]} == {
        "application/vnd.oci.image.layer.v1.tar+gzip"
    }


@pytest.fixture(scope="module")
def registry(host: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with registry_on(host, "m1", tmp_path_factory.mktemp("registry")) as address:
        yield address


@pytest.mark.slow
def test_oci_layout_works_as_output_and_as_context(
    host: Cluster, client: BuildKitClient, context: Path, tmp_path: Path
) -> None:
    layout, blobs = tmp_path / "layout", tmp_path / "layout/blobs/sha256"
    built = client.metadata(
        context, "", f"-otype=oci,tar=false,dest={layout}", "--label=a=layout"
    )
    manifest = json.loads((blobs / built["containerimage.digest"][7:]).read_text())
    named = [descriptor["digest"] for descriptor in (manifest["config"], *manifest["layers"])]
    assert {f"sha256:{path.name}" for path in blobs.iterdir()} == {
        built["containerimage.digest"],
        *named,
    }
    host.docker("m1", "rmi", built["containerimage.config.digest"])
    (context / "Dockerfile").write_text("FROM busybox\n")
    flag = f"--build-context=busybox=oci-layout://{layout}"
    client.metadata(context, "", flag, f"--output={tmp_path}/out")
    assert (tmp_path / "out/link").read_text() == "1\n"


@pytest.mark.slow
def test_pushed_manifest_has_annotations(
    host: Cluster, client: BuildKitClient, context: Path, registry: str
) -> None:
    name = f"{registry}/team/made:1"
    built = client.metadata(context, name, "--push", "--annotation=why=for a test")
    netns = host.hosts["m1"]["netns"]
    url = f"http://{registry}/v2/team/made/manifests/{built['containerimage.digest']}"
    accept = "Accept: application/vnd.docker.distribution.manifest.v2+json"
    command = ["ip", "netns", "exec", netns, "curl", "-sf", "-H", accept, url]
    asked = subprocess.run(command, capture_output=True, check=True, timeout=20)
    assert json.loads(asked.stdout)["annotations"] == {"why": "for a test"}
    tags = host.docker("m1", "inspect", "-f", "{{.RepoTags}}", built["containerimage.digest"])
    assert name in tags


def test_multi_platform_build_pushes_each_platform(
    host: Cluster, client: BuildKitClient, context: Path, registry: str
) -> None:
    (context / "Dockerfile").write_text(
        "FROM scratch\nARG TARGETARCH\nLABEL a=$TARGETARCH\nCOPY given /\n"
    )
    own = host.docker("m1", "version", "-f", "{{.Server.Arch}}")
    name, platforms = f"{registry}/both:1", f"--platform=linux/{own},linux/s390x"
    assert "several platforms: use --push" in client.build(context, name, platforms).stderr
    client.metadata(context, name, platforms, "--push")
    look = ("m1", "inspect", "-f", "{{.Architecture}} {{.Config.Labels.a}}", name)
    assert host.docker(*look) == f"{own} {own}"
    host.docker("m1", "pull", "--platform=linux/s390x", name)
    assert host.docker(*look) == "s390x s390x"
    (context / "Dockerfile").write_text(f"FROM {name}\nENV b=c\n")
    client.metadata(context, name)  # the name now points to the other platform's image
    assert host.docker(*look) == f"{own} {own}"


def test_push_uses_client_credentials(
    host: Cluster, client: BuildKitClient, tmp_path: Path
) -> None:
    context = tmp_path / "context"
    context.mkdir()
    (context / "Dockerfile").write_text("FROM busybox\nLABEL a=b\n")
    with registry_on(host, "m1", tmp_path, port=5001, needs_login=True) as registry:
        name = f"{registry}/composed:1"
        refused = client.build(context, name, "--push")
        assert refused.returncode != 0
        assert "no basic auth credentials" in refused.stderr
        auth = base64.b64encode(":".join(LOGIN).encode()).decode()
        (client.config / "config.json").write_text(
            json.dumps({"auths": {registry: {"auth": auth}}})
        )
        done = client.build(context, name, "--push")
        assert done.returncode == 0, done.stderr
        assert f"naming to {name}" in done.stderr
        host.docker("m1", "rmi", name)
        assert client.run("docker", "pull", name).returncode == 0


def test_unsupported_output_is_named_in_error(client: BuildKitClient, context: Path) -> None:
    for output, said in (
        ("wasm", "the output type wasm is not supported"),
        ("image,compression=estargz", "compression=estargz is not supported"),
        ("image,squash=1", "squash is not supported"),
    ):
        assert said in client.build(context, "", f"--output=type={output}").stderr


def test_build_fails_when_client_cannot_write_output(
    client: BuildKitClient, context: Path
) -> None:
    """The error is the client's, however much data was in transit."""
    for kind in ("tar", "docker"):
        done = client.build(context, "", f"--output=type={kind},dest=/dev/full")
        assert "no space left on device" in done.stderr, kind

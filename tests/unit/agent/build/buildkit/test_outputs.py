"""Converting BuildKit exporters to build outputs."""

import pytest

from agent.build.buildkit.outputs import Output, parse_epoch, parse_outputs
from agent.images.manifest_formats import ManifestFormat
from proto.buildkit.control_pb2 import Exporter, SolveRequest
from shoal.model.errors import ClusterError


def parse(kind: str, **attributes: str) -> Output:
    named = {name.replace("_", "-"): value for name, value in attributes.items()}
    [output] = parse_outputs(SolveRequest(Exporters=[Exporter(Type=kind, Attrs=named)]))
    return output


def test_image_names_are_normalized_and_deduplicated() -> None:
    output = parse("moby", name="a, b:2,a", push="false", load="true")
    names = ("docker.io/library/a:latest", "docker.io/library/b:2")
    assert output == Output(number=0, kind="image", names=names)


def test_outputs_keep_client_exporter_numbers() -> None:
    exporters = [Exporter(Type="local"), Exporter(Type="tar", Attrs={"dest": "x"})]
    both = parse_outputs(SolveRequest(Exporters=exporters))
    assert [(output.number, output.kind) for output in both] == [(0, "local"), (1, "tar")]


def test_deprecated_single_exporter_is_accepted() -> None:
    named = {"name": "a"}
    request = SolveRequest(ExporterDeprecated="moby", ExporterAttrsDeprecated=named)
    assert parse_outputs(request) == (parse("moby", **named),)
    assert parse_outputs(SolveRequest()) == ()


def test_annotations_and_media_types_set_manifest_format() -> None:
    output = parse("oci", **{"annotation.a": "1", "annotation-manifest[linux/amd64].b.c": "2"})
    assert output.format == ManifestFormat(annotations={"a": "1", "b.c": "2"})
    output = parse("docker", oci_mediatypes="true", compression="uncompressed")
    assert (output.format.is_oci, output.is_compressed) == (True, False)


@pytest.mark.parametrize(
    ("kind", "attributes", "said"),
    [
        ("wasm", {}, "the output type wasm is not supported"),
        ("image", {"squash": "1"}, "the output option squash is not supported with type=image"),
        ("image", {"push": "true"}, "--tag"),
        ("image", {"push": "perhaps"}, "perhaps"),
        ("oci", {"name": "a", "push": "true"}, "push is not supported with type=oci"),
        ("local", {"tar": "false"}, "tar"),
        ("image", {"push-by-digest": "true"}, "push-by-digest=true"),
        ("image", {"compression": "zstd"}, "compression=zstd"),
        ("image", {"compression": "uncompressed"}, "compression=uncompressed"),
        ("image", {"annotation-index.a": "1"}, "annotation-index.a"),
        ("local", {"source-date-epoch": "today"}, "today"),
    ],
)
def test_unsupported_output_options_are_rejected(
    kind: str, attributes: dict[str, str], said: str
) -> None:
    with pytest.raises(ClusterError) as refused:
        parse(kind, **attributes)
    assert said in str(refused.value)


def test_source_date_epoch_is_parsed_and_validated() -> None:
    assert (parse_epoch(""), parse_epoch("0"), parse_epoch("1700000000")) == (
        None,
        0,
        1700000000,
    )
    for wrong in ("-1", "1e3", "9" * 30):
        with pytest.raises(ClusterError):
            parse_epoch(wrong)

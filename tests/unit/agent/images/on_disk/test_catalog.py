"""Images that others depend on: as their parent, or as a build stage."""

from agent.images.on_disk.catalog import Catalog, ImageRecord


def _catalog(*records: ImageRecord) -> Catalog:
    return Catalog({record.id: record for record in records})


def _record(image_id: str, parent: str = "", *, tag: str = "") -> ImageRecord:
    tags = (tag,) if tag else ()
    return ImageRecord(
        id=image_id, manifest=f"manifest of {image_id}", parent=parent, tags=tags
    )


def test_build_stages_are_kept_as_long_as_the_image() -> None:
    base, stage, result = _record("base", tag="b"), _record("stage", "base"), _record("result")
    catalog = _catalog(base, stage, result)
    assert not catalog.has_children("stage")
    catalog = catalog.with_stages("result", ["stage", "result", "gone"])
    assert catalog.has_children("stage")
    assert catalog.records["result"].stages == ("stage",)
    assert catalog.with_stages("result", ["stage"]) is catalog
    result = catalog.records["result"]
    assert catalog.unneeded_origins(result, lambda _: False) == [stage]  # the base has a name
    assert catalog.unneeded_origins(result, "stage".__eq__) == []


def test_base_of_two_stages_goes_once_and_last() -> None:
    records = _record("base"), _record("a", "base"), _record("b", "base"), _record("end", "a")
    catalog = _catalog(*records).with_stages("end", ["a", "b"])
    going = catalog.unneeded_origins(catalog.records["end"], lambda _: False)
    assert [record.id for record in going] == ["b", "a", "base"]


def test_stage_references_cannot_form_a_cycle() -> None:
    catalog = _catalog(_record("a"), _record("b", "a"), _record("c")).with_stages("c", ["b"])
    for image_id in ("a", "b"):
        assert catalog.with_stages(image_id, ["c"]) is catalog

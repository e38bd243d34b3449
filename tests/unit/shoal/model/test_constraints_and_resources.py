"""Placement constraints in every form, and what a node has left for a reservation."""

import pytest

from shoal.model.errors import InvalidArgument
from shoal.model.objects import Node
from shoal.model.services.constraints import (
    first_unmet,
    matches,
    parse,
    parse_all,
    without_constraints,
)
from shoal.model.services.resources import (
    FreeResources,
    claim_generic,
    free_generic_resources,
    missing_resource,
    parse_generic_resources,
    reservations_of,
    resource_environment,
)
from shoal.model.spec.task import (
    GenericResource,
    Placement,
    Platform,
    ResourceRequirements,
    Resources,
    TaskSpec,
)
from shoal.model.states import NodeRole
from tests.builders import GIB, make_generic, make_node, make_resources

NODE = make_node(
    "abc123",
    labels={"disk": "SSD", "Zone": "a"},
    engine_labels={"storage": "overlay"},
    role=NodeRole.MANAGER,
    platform=Platform(architecture="x86_64", os="linux"),
    addr="10.1.2.3",
)
BARE = make_node("bare", description=None, addr="")


@pytest.mark.parametrize(
    ("text", "fits"),
    [
        ("node.id==abc123", True),
        ("node.id==abc", False),
        ("node.id != other", True),
        ("NODE.ID == ABC123", True),
        ("node.hostname==host-abc123", True),
        ("node.hostname==host*", False),
        ("node.role==manager", True),
        ("node.role != manager", False),
        ("node.platform.os==Linux", True),
        ("node.platform.arch==x86_64", True),
        ("node.platform.arch==amd64", False),
        ("node.labels.disk==ssd", True),
        ("node.labels.Disk==ssd", False),
        ("node.labels.Zone == A", True),
        ("node.labels.none!=x", True),
        ("node.labels.none==x", False),
        ("engine.labels.storage==overlay", True),
        ("engine.labels.storage!=overlay", False),
        ("node.ip==10.1.2.3", True),
        ("node.ip==10.1.0.0/16", True),
        ("node.ip==10.1.2.9/16", True),
        ("node.ip!=10.1.0.0/16", False),
        ("node.ip==10.2.0.0/16", False),
        ("node.ip==fd00::/8", False),
        ("node.ip!=nonsense", False),
        ("node.color==blue", False),
        ("node.color!=blue", False),
        ("node.labels==x", False),
    ],
)
def test_constraint_matches_node_attributes(text: str, fits: bool) -> None:
    assert matches(parse(text), NODE) is fits


def test_node_without_description_matches_only_negated_constraints() -> None:
    for text in ("node.hostname==x", "engine.labels.a==x", "node.platform.os==linux"):
        assert not matches(parse(text), BARE)
    assert not matches(parse("node.ip==10.1.2.3"), BARE)
    assert matches(parse("node.ip!=10.1.2.3"), BARE)


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("node.role", "needs one of the operators == and !="),
        ("node.role=manager", "needs one of the operators"),
        ("node.role>=manager", "needs one of the operators"),
        ("==manager", "key '' is invalid"),
        ("n==manager", "key 'n' is invalid"),
        ("1node==manager", "key '1node' is invalid"),
        ("node role==manager", "key 'node role' is invalid"),
        ("node.role==", "value '' is invalid"),
        ("node.role==ma{nager", "value 'ma{nager' is invalid"),
    ],
)
def test_invalid_constraint_is_explained(text: str, sentence: str) -> None:
    with pytest.raises(InvalidArgument) as caught:
        parse(text)
    assert sentence in str(caught.value)
    assert text in str(caught.value)


def test_the_first_operator_counts_and_spaces_are_trimmed() -> None:
    found = parse(" node.labels.a  !=  x y ")
    assert (found.key, found.equal, found.value) == ("node.labels.a", False, "x y")
    assert found.text == "node.labels.a!=x y"


def test_first_unmet_constraint_is_returned() -> None:
    both = parse_all(("node.role==manager", "node.labels.disk==hdd"))
    unmet = first_unmet(both, NODE)
    assert unmet is not None
    assert unmet.text == "node.labels.disk==hdd"
    assert first_unmet(both[:1], NODE) is None
    assert isinstance(NODE, Node)


def test_templates_compare_equal_without_constraints() -> None:
    bare, ruled = TaskSpec(), TaskSpec(placement=Placement(constraints=("a.b==c",)))
    assert without_constraints(bare) == without_constraints(ruled)
    other = TaskSpec(placement=Placement(constraints=("a.b==c",), max_replicas=1))
    assert without_constraints(other) != without_constraints(ruled)


# -- resources ---------------------------------------------------------------------------------


def test_reservations_default_to_zero() -> None:
    assert reservations_of(TaskSpec()) == Resources()
    assert reservations_of(TaskSpec(resources=ResourceRequirements())) == Resources()
    some = make_resources(1, GIB)
    assert reservations_of(TaskSpec(resources=ResourceRequirements(reservations=some))) == some


def test_missing_resource_is_named() -> None:
    free = FreeResources(nano_cpus=2_000_000_000, memory_bytes=GIB, discrete={"ssd": 1})
    assert missing_resource(make_resources(2, GIB), free) is None
    assert str(missing_resource(make_resources(3, 0), free)) == "not enough CPU"
    assert str(missing_resource(make_resources(0, GIB + 1), free)) == "not enough memory"
    assert (
        str(missing_resource(make_resources(0, 0, generic={"ssd": 2}), free))
        == "not enough ssd"
    )
    assert (
        str(missing_resource(make_resources(0, 0, generic={"fpga": 1}), free))
        == "not enough fpga"
    )


def test_free_generic_resources_exclude_claimed_ones() -> None:
    has = (
        *make_generic("gpu", ("g2", "g1", "g3")),
        *make_generic("ssd", 3),
        *make_generic("ssd", 1),
    )
    free = free_generic_resources(has, {"ssd": 1, "gone": 5}, {("gpu", "g1"): 1})
    assert free.named == {"gpu": ["g2", "g3"]}
    assert free.discrete == {"ssd": 3}
    assert free_generic_resources((GenericResource(),), {}, {}) == FreeResources()


def test_generic_resources_are_claimed_by_name_or_count() -> None:
    free = FreeResources(named={"gpu": ["g1", "g2"]}, discrete={"ssd": 3})
    assert claim_generic((*make_generic("gpu", 2), *make_generic("ssd", 2)), free) == (
        *make_generic("gpu", ("g1", "g2")),
        *make_generic("ssd", 2),
    )
    assert claim_generic(make_generic("gpu", 3), free) is None
    assert claim_generic(make_generic("gpu", ("g2",)), free) == make_generic("gpu", ("g2",))
    assert claim_generic(make_generic("gpu", ("g9",)), free) is None
    assert claim_generic((*make_generic("gpu", 0), *make_generic("fpga", 0)), free) == ()
    twice = (*make_generic("ssd", 2), *make_generic("ssd", 2))
    assert claim_generic(twice, free) is None
    assert free.discrete == {"ssd": 3}, "asking takes nothing"
    assert claim_generic((GenericResource(),), free) == ()


def test_generic_resources_are_parsed_as_names_or_counts() -> None:
    has = parse_generic_resources(("gpu=a", "gpu=b", "ssd=3"))
    named = [resource.named_resource_spec for resource in has if resource.named_resource_spec]
    counted = [
        resource.discrete_resource_spec for resource in has if resource.discrete_resource_spec
    ]
    assert [(spec.kind, spec.value) for spec in named] == [("gpu", "a"), ("gpu", "b")]
    assert [(spec.kind, spec.value) for spec in counted] == [("ssd", 3)]
    assert resource_environment(has) == ("DOCKER_RESOURCE_GPU=a,b", "DOCKER_RESOURCE_SSD=3")
    assert resource_environment(()) == ()

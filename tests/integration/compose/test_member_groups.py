"""Which services of a Compose file are members of a cluster, and `x-shoal-cluster`."""
# ruff: noqa: E501 - each service is one line of YAML

import time

import pytest
from msgspec.structs import replace

from manager.apps.commands.editor import Editor
from manager.apps.compose.conversion import convert
from shoal.model.apps.members.groups import member_groups
from shoal.model.apps.members.label import declared_group
from shoal.model.errors import InvalidArgument
from tests.integration.compose.settings_app import SettingsApp, with_app
from tests.integration.compose.test_domain_key import compose, load
from tests.unit.manager.apps.app_cluster import APP, AppCluster, simulated
from tests.unit.manager.apps.policies.test_members import fewest, watch_running

DATA = "volumes: ['@:/data']"


def each(names, settings):
    """Return services with the same settings, in which `@` is the service's name."""
    return {name: settings.replace("@", name) for name in names.split()}


def groups(services, config=""):
    lines = [f"  {name}: {{{settings}}}" for name, settings in services.items()]
    volumes = ", ".join(f"{name}: {{}}" for name in (*services, "shared"))
    text = "\n".join(("services:", *lines, f"volumes: {{{volumes}}}"))
    text += f"\nconfigs: {{conf: {{content: {config}}}}}" if config else ""
    app = convert(APP, load({"compose.yaml": text}).document, {}, {})
    specs = [service.spec for service in app.services.values()]
    found = member_groups(specs, {config.name: config.data for config in app.configs})
    return {
        group.name: " ".join(name.removeprefix(f"{APP}_") for name in group.services)
        for group in found
    }


CLUSTERS = {
    "etcd": (
        each(
            "etcd1 etcd2 etcd3",
            f"image: quay.io/coreos/etcd:v3.5, {DATA}, command: 'etcd --name @"
            " --initial-cluster a=http://etcd1:2380,b=http://etcd2:2380,c=http://etcd3:2380'",
        ),
        {"etcd": "etcd1 etcd2 etcd3"},
    ),
    "tags differ": (
        each("zoo1 zoo2", "image: zookeeper:3.8, environment: {ZOO_SERVERS: 'zoo1:2888;zoo2:2888 zoo3:2888'}")
        | each("zoo3", "image: docker.io/library/zookeeper:3.9"),
        {"zoo": "zoo1 zoo2 zoo3"},
    ),
    "built for each service": (
        each("kv1 kv2", "build: ., environment: {ALL: 'kv1,kv2'}"),
        {"kv": "kv1 kv2"},
    ),
    "kraft": (
        each(
            "controller-1 controller-2",
            "image: apache/kafka, environment: {KAFKA_PROCESS_ROLES: controller}",
        )
        | each(
            "broker-1 broker-2",
            "image: apache/kafka, environment: {KAFKA_PROCESS_ROLES: broker,"
            " KAFKA_CONTROLLER_QUORUM_VOTERS: 'controller-1:9093,controller-2:9093',"
            " KAFKA_ADVERTISED_LISTENERS: 'PLAINTEXT://@:9092'}",
        )
        | each("topics", "image: apache/kafka, command: 'create --bootstrap-server broker-1:9092'"),
        {"broker": "broker-1 broker-2", "controller": "controller-1 controller-2"},
    ),
    "nats": (
        each("nats", "image: nats, command: '--cluster nats://0.0.0.0:6222'")
        | each("nats-1 nats-2", "image: nats, command: '--routes=nats://nats:6222'"),
        {"nats": "nats nats-1 nats-2"},
    ),
    "minio": (
        each("minio1 minio2 minio3", f"image: minio/minio, {DATA}, command: 'server http://minio{{1...3}}/data{{1...2}}'"),
        {"minio": "minio1 minio2 minio3"},
    ),
    "consul with a client": (
        each("server1 server2 server3 agent", "image: consul, command: 'agent -retry-join=server1'"),
        {"server": "server1 server2 server3"},
    ),
    "cockroach with its init": (
        each("roach1 roach2", f"image: cockroach, {DATA}, command: 'start --join=roach1,roach2'")
        | each("init", "image: cockroach, command: 'init --cluster-name=x --host=roach1'"),
        {"roach": "roach1 roach2"},
    ),
    "by other names": (
        each("red", "image: galera, hostname: g1.db, command: '--wsrep-new'")
        | each("green", "image: galera, container_name: g2")
        | each("blue", "image: galera, networks: {default: {aliases: [g3]}}")
        | each("white", "image: galera, command: '--address=gcomm://g1.db,g2,g3'"),
        {"galera": "blue green red white"},
    ),
    "elasticsearch with shared certificates": (
        each(
            "es01 es02",
            "image: elasticsearch, volumes: ['@:/data', 'shared:/certs'],"
            " environment: ['discovery.seed_hosts=es01,es02']",
        )
        | each("setup", "image: elasticsearch, volumes: ['shared:/certs'], command: 'cert es01 es02'"),
        {"es": "es01 es02"},
    ),
    "patroni and etcd of one image": (
        each("etcd1 etcd2", "image: patroni, environment: {ETCD_INITIAL_CLUSTER: 'etcd1,etcd2'}")
        | each("pg1 pg2", "image: patroni, environment: {PATRONI_SCOPE: demo, HOSTS: 'etcd1,etcd2'}"),
        {"etcd": "etcd1 etcd2", "pg": "pg1 pg2"},
    ),
    "redis with sentinels": (
        each("redis", f"image: redis, {DATA}")
        | each("copy1 copy2", f"image: redis, {DATA}, command: 'redis-server --replicaof redis 6379'")
        | each("s1 s2 s3", "image: redis, command: 'redis-server /etc/s.conf --sentinel'"),
        {"redis": "copy1 copy2 redis", "sentinel": "s1 s2 s3"},
    ),
    "postgres replica": (
        each("db", "image: bitnami/postgresql")
        | each("reader", "image: bitnami/postgresql, environment: {MODE: slave, PG_MASTER_HOST: db}"),
        {"postgresql": "db reader"},
    ),
    "replica that a script sets up": (
        each("mysql-source mysql-replica stats", f"image: mysql, {DATA}"),
        {"mysql": "mysql-replica mysql-source"},
    ),
    "couchdb and hazelcast": (
        each("couch1 couch2", "image: couchdb, environment: {ERL_FLAGS: '-setcookie x'}")
        | each("hz1 hz2", "image: hazelcast, environment: {HZ_CLUSTERNAME: dev}"),
        {"couch": "couch1 couch2", "hz": "hz1 hz2"},
    ),
    "mongo": (
        each("mongo1 mongo2 mongo-arbiter", f"image: mongo, {DATA}, command: '--replSet rs0'")
        | each("shard1a shard1b", f"image: mongo, {DATA}, command: '--replSet sh1'")
        | each("shard2a shard2b", f"image: mongo, {DATA}, command: '--replSet sh2'"),
        {"mongo": "mongo-arbiter mongo1 mongo2", "shard": "shard1a shard1b", "shard2a": "shard2a shard2b"},
    ),
    "named only by an init job": (
        each("r1 r2 r3", f"image: redis, {DATA}")
        | each("form", "image: redis, command: 'redis-cli --cluster create r1:6379 r2:6379 r3:6379'"),
        {"redis": "r1 r2 r3"},
    ),
    "declared": (
        each("a", "image: one, x-shoal-cluster: Store") | each("b", "image: two, x-shoal-cluster: store"),
        {"store": "a b"},
    ),
    "one added, one taken out": (
        each("kv1 kv2", "image: kv, environment: {PEERS: 'kv1,kv2,kv3'}")
        | each("kv3", "image: kv, environment: {PEERS: 'kv1,kv2,kv3'}, x-shoal-cluster: false")
        | each("witness", "image: other, x-shoal-cluster: kv"),
        {"kv": "kv1 kv2 witness"},
    ),
}  # fmt: skip
SHARED_ENV = "environment: {A_HOST: db1, B_URL: 'postgres://db2:5432/x', NO_PROXY: 'db1,db2'}"
OTHERS = {
    "one app in three roles": each(
        "web worker beat",
        "image: app, volumes: ['shared:/media'], environment: {CLUSTER_URL: 'http://web:80'}",
    ),
    "roles with a volume each": each(
        "web worker", f"image: app, {DATA}, environment: {{API: 'http://web', CLUSTER_NAME: eu}}"
    ),
    "two servers with one env_file": each("db1 db2", f"image: postgres, {DATA}, {SHARED_ENV}"),
    "a server named like its program": each(
        "postgres postgres2",
        f"image: postgres, {DATA}, command: 'postgres -c max_replication_slots=@',"
        " environment: {POSTGRES_USER: postgres}, healthcheck: {test: 'pg_isready -U postgres -d @'}",
    ),
    "cache and queue": each(
        "redis redis-queue", f"image: redis, {DATA}, environment: {{REDIS_MASTER_HOST: redis}}"
    ),
    "two replica sets of one": each(
        "mongo1 mongo2",
        f"image: mongo, {DATA}, command: '--replSet rs0', healthcheck: {{test: 'rs.initiate()'}}",
    ),
    "servers behind one backup": each("db1 db2", f"image: postgres, {DATA}")
    | each("dump", "image: postgres, command: 'dump db1 db2'"),
    "a sidecar": each("kv1", "image: kv, environment: {PEERS: 'kv1,kv2'}")
    | each("kv2", "image: kv, network_mode: 'service:kv1'"),
    "workers": each("worker1 worker2", "image: app, environment: {NAME: '@', QUEUE: redis}")
    | each("redis", "image: redis"),
    "parts of one program": each("master", f"image: weed, {DATA}")
    | each("filer", f"image: weed, {DATA}, command: 'filer -master=master:9333'"),
    "a group of one": each("a", "image: one, x-shoal-cluster: store"),
}  # fmt: skip


@pytest.mark.parametrize("case", CLUSTERS)
def test_members_of_a_cluster_are_recognized(case):
    services, expected = CLUSTERS[case]
    assert groups(services) == expected


@pytest.mark.parametrize("case", OTHERS)
def test_other_services_of_one_image_form_no_group(case):
    assert groups(OTHERS[case]) == {}


def test_peers_in_a_shared_config_count_unless_they_are_commented_out():
    services = each("mq1 mq2", f"image: rabbitmq, {DATA}, configs: [conf]")
    assert groups(services, '"nodes.1 = rabbit@mq1\\nnodes.2 = rabbit@mq2"') == {
        "mq": "mq1 mq2"
    }
    assert groups(services, '"# nodes.1 = rabbit@mq1\\n# nodes.2 = rabbit@mq2"') == {}


@pytest.mark.parametrize("value", ["true", "'a b'", "[a]"])
def test_invalid_key_is_rejected_with_its_path(value):
    with pytest.raises(InvalidArgument, match=r"services\.a\.x-shoal-cluster: expected a"):
        groups(each("a", f"image: one, x-shoal-cluster: {value}"))


def test_key_of_a_global_service_gets_a_notice():
    text = "services: {a: {image: one, x-shoal-cluster: kv, deploy: {mode: global}}}"
    [notice] = convert(APP, load({"compose.yaml": text}).document, {}, {}).notices
    assert "x-shoal-cluster: has no effect" in notice


@simulated
async def test_changed_key_restarts_no_task_and_survives_the_editor(shop: AppCluster):
    await shop.deploy(load({"compose.yaml": compose()}).document)
    tasks = shop.running("web")
    project = load({"compose.yaml": compose("x-shoal-cluster: store")})
    assert (await shop.deploy(project.document)).changed
    assert shop.running("web") == tasks

    def edited(written, new):
        editor = Editor(shop.memory, [shop.service("web")], APP, written)
        source = editor.source()
        assert "cluster: store" in source.text
        text = source.text.replace("cluster: store", f"cluster: {new}")
        target = editor.edit(replace(source, text=text)).intent
        return declared_group(target.app.services[f"{APP}_web"].spec.labels)

    assert edited(project.written, "kv") == edited(None, "kv") == "kv"
    assert edited(project.written, "false") == "false"


@with_app
async def test_members_named_by_a_stored_variable_get_a_new_value_in_turn(app: SettingsApp):
    member = "{image: kv, volumes: ['@:/data'], environment: [PEERS, LEVEL]}"
    services = ", ".join(
        f"{name}: {text}" for name, text in each("kv1 kv2 kv3", member).items()
    )
    await app.deploy(f"services: {{{services}}}\nvolumes: {{kv1: , kv2: , kv3: }}")
    await app.set(PEERS="kv1,kv2,kv3")
    seen = watch_running(app.cluster)
    assert (await app.set(LEVEL="debug")).succeeded
    assert fewest(seen) == 2


@pytest.mark.slow
@pytest.mark.parametrize("text", ["some.word = 1\n", "s1 ", "s{1...99} ", "a", " ", "\n"])
def test_large_config_of_many_services_is_read_quickly(text):
    services = {f"s{n}": {"image": "x", "configs": [{"source": "c"}]} for n in range(200)}
    content = text * (400_000 // len(text)) + "."
    app = convert(APP, {"services": services, "configs": {"c": {"content": content}}}, {}, {})
    specs, started = [service.spec for service in app.services.values()], time.process_time()
    member_groups(specs, {config.name: config.data for config in app.configs})
    assert time.process_time() - started < 2

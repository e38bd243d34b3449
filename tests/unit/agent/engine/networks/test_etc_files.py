"""The contents of a container's /etc/hosts and /etc/resolv.conf."""

from agent.engine.networks import etc_files
from shoal.model.container import HostConfig

HOSTS = (
    "search corp.example\nnameserver 192.0.2.1\nnameserver 127.0.0.53\noptions ndots:5 edns0\n"
)


def test_embedded_dns_is_the_only_server_with_ndots_0() -> None:
    assert etc_files.resolv_conf_with_names(HOSTS, HostConfig()) == (
        "nameserver 127.0.0.11\nsearch corp.example\noptions edns0 ndots:0\n"
    )


def test_embedded_dns_keeps_user_search_and_options() -> None:
    host = HostConfig(dns=("192.0.2.9",), dns_search=("one", "two"), dns_options=("ndots:2",))
    assert etc_files.resolv_conf_with_names(HOSTS, host) == (
        "nameserver 127.0.0.11\nsearch one two\noptions ndots:2\n"
    )
    host = HostConfig(dns_search=(".",), dns_options=("rotate",))
    assert etc_files.resolv_conf_with_names(HOSTS, host) == (
        "nameserver 127.0.0.11\noptions rotate ndots:0\n"
    )


def test_host_resolv_conf_is_used_without_embedded_dns() -> None:
    assert etc_files.resolv_conf(HOSTS, HostConfig(), own_network=False) == (
        "nameserver 192.0.2.1\nnameserver 127.0.0.53\nsearch corp.example\n"
        "options ndots:5 edns0\n"
    )
    assert etc_files.resolv_conf(HOSTS, HostConfig(), own_network=True).count("nameserver") == 1
    host = HostConfig(dns=("192.0.2.9",))
    assert etc_files.resolv_conf(HOSTS, host, own_network=True).startswith(
        "nameserver 192.0.2.9\nsearch"
    )


def test_loopback_name_servers_are_replaced_in_own_network() -> None:
    stub = "nameserver 127.0.0.53\nnameserver ::1\n"
    assert etc_files.only_loopback_servers(stub)
    assert not etc_files.only_loopback_servers(HOSTS)
    assert not etc_files.only_loopback_servers("")
    own = etc_files.resolv_conf(stub, HostConfig(), own_network=True)
    assert own == "nameserver 8.8.8.8\nnameserver 8.8.4.4\n"
    assert etc_files.resolv_conf(stub, HostConfig(), own_network=False) == stub


def test_hosts_file_lists_all_container_addresses() -> None:
    text = etc_files.hosts(
        "web", "", ["10.0.1.2", "fd01::2"], "172.20.0.1", ["gw:host-gateway"]
    )
    assert text.endswith("172.20.0.1\tgw\n10.0.1.2\tweb\nfd01::2\tweb\n")
    assert "10.0.1.2\tweb.example web\n" in etc_files.hosts(
        "web", "example", ["10.0.1.2"], "", []
    )
    assert "10.0.1.2\tweb.example web\n" in etc_files.hosts(
        "web.example", "", ["10.0.1.2"], "", []
    )
    assert etc_files.hosts("web", "", [], "", []).endswith("ip6-allrouters\n")


def test_unreachable_ipv6_name_servers_are_left_out() -> None:
    def servers(text: str, *, own_network: bool = True, ipv6: bool = False) -> list[str]:
        conf = etc_files.resolv_conf(text, HostConfig(), own_network=own_network, ipv6=ipv6)
        return conf.split()[1::2]

    only_ipv6 = "nameserver 2001:db8::53\nnameserver fe80::1%eth0\n"
    both = f"{only_ipv6}nameserver\t192.0.2.1 # provider\n"
    assert servers(both) == ["192.0.2.1"]
    assert servers(both, ipv6=True) == ["2001:db8::53", "192.0.2.1"]
    assert servers(both, own_network=False) == ["2001:db8::53", "fe80::1%eth0", "192.0.2.1"]
    assert servers(only_ipv6) == ["8.8.8.8", "8.8.4.4"]

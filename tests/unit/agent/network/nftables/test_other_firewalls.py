"""Our rules in other firewalls, and their position in the chains."""

from collections.abc import Sequence

from agent.network.link_plan import kernel_names
from agent.network.nftables.other_firewalls import OtherFirewalls, chain_changes, wanted_rules
from shoal.common.linux.programs import ProgramResult

NAMES = kernel_names("sh0")
IN = "-A DOCKER-USER -i sh0-+ -m comment --comment shoal_sh0 -j ACCEPT"
OUT = "-A DOCKER-USER -o sh0-+ -m comment --comment shoal_sh0 -j ACCEPT"
USERS = "-A DOCKER-USER -s 192.0.2.0/24 -j DROP"
END = "-A DOCKER-USER -j RETURN"


def listing(*rules: str) -> str:
    return "\n".join(("-N DOCKER-USER", *rules))


def test_traffic_to_docker_bridges_is_left_to_docker() -> None:
    links = ("docker0", "br-0123456789ab", "br-lan", "eth0", "sh0-c")
    assert wanted_rules(NAMES, links) == [
        "-A DOCKER-USER -i sh0-+ -o br-0123456789ab -m comment --comment shoal_sh0 -j RETURN",
        "-A DOCKER-USER -i sh0-+ -o docker0 -m comment --comment shoal_sh0 -j RETURN",
        IN,
        OUT,
    ]


def test_rules_are_inserted_after_user_rules_and_before_return() -> None:
    changes = chain_changes(listing(USERS, END), [IN, OUT], "shoal_sh0")
    assert changes == [
        IN.replace("-A DOCKER-USER", "-I DOCKER-USER 2"),
        OUT.replace("-A DOCKER-USER", "-I DOCKER-USER 3"),
    ]
    assert chain_changes(listing(USERS, IN, OUT, END), [IN, OUT], "shoal_sh0") == []
    assert chain_changes(listing(IN, OUT), [IN, OUT], "shoal_sh0") == []


def test_misplaced_duplicate_and_stale_rules_are_fixed() -> None:
    behind = chain_changes(listing(END, IN, OUT), [IN, OUT], "shoal_sh0")
    assert behind[:2] == [IN.replace("-A", "-D", 1), OUT.replace("-A", "-D", 1)]
    assert behind[2].startswith("-I DOCKER-USER 1 ")
    assert chain_changes(listing(IN, OUT, IN), [IN, OUT], "shoal_sh0") != []
    assert chain_changes(listing(IN, USERS), [], "shoal_sh0") == [IN.replace("-A", "-D", 1)]
    other = IN.replace("shoal_sh0", "shoal_sh01")
    assert chain_changes(listing(other), [], "shoal_sh0") == []


class Firewalld:
    """A fake firewall-cmd, on a host without iptables."""

    def __init__(self) -> None:
        self.trusted: set[str] = set()
        self.asked = 0

    def run(self, command: Sequence[str], stdin: str) -> ProgramResult:
        del stdin
        if command[0] != "firewall-cmd":
            return ProgramResult(127, "not found")
        self.asked += 1
        assert command[1] == "--zone=trusted"
        verb, _, interface = command[2].removeprefix("--").partition("=")
        if verb == "query-interface":
            return ProgramResult(0 if interface in self.trusted else 1, "")
        change = {"add-interface": self.trusted.add, "remove-interface": self.trusted.remove}
        change[verb](interface)
        return ProgramResult(0, "success")


def test_firewalld_trusts_our_bridges_again_after_its_reload() -> None:
    firewalld = Firewalld()
    firewalls = OtherFirewalls(NAMES, firewalld.run, lambda: True)
    firewalls.apply((), changed=True)
    assert firewalld.trusted == {"sh0-+"}
    before = firewalld.asked
    firewalls.apply((), changed=False)
    assert firewalld.asked == before
    firewalld.trusted.clear()
    firewalls.apply((), changed=True)
    assert firewalld.trusted == {"sh0-+"}
    firewalls.remove()
    assert firewalld.trusted == set()


def test_custom_named_bridges_are_allowed_too() -> None:
    assert len(wanted_rules(NAMES, ("br-lan",), ("br-lan",))) == 4
    assert IN.replace("sh0-+", "br-lan") in wanted_rules(NAMES, ("br-lan",), ("br-lan",))
    firewalld = Firewalld()
    firewalls = OtherFirewalls(NAMES, firewalld.run, lambda: True)
    firewalls.apply((), changed=False, custom_bridges=("br-lan",))
    assert firewalld.trusted == {"sh0-+", "br-lan"}
    firewalls.apply((), changed=False)
    assert firewalld.trusted == {"sh0-+"}


def test_a_firewalld_of_another_namespace_is_left_alone() -> None:
    firewalld = Firewalld()
    firewalls = OtherFirewalls(NAMES, firewalld.run, lambda: False)
    firewalls.apply((), changed=True)
    firewalls.remove()
    assert firewalld.asked == 0

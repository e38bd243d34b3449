"""The flags of each benchmark of `scripts/bench`."""

import argparse
from collections.abc import Callable
from functools import partial

import scripts.benchmarks
from scripts.benchmarks import (
    api,
    backups,
    build,
    features,
    floating_ip,
    hosts,
    idle,
    ingress,
    mesh,
    reboot,
    regression,
    release,
    scale,
    stalls,
    update,
    volume,
)
from scripts.benchmarks.cost import parts as cost
from scripts.benchmarks.descriptions import Benchmarks
from scripts.benchmarks.everyday import parts as everyday
from scripts.benchmarks.everyday.sites import CONNECTIONS
from scripts.benchmarks.failover import parts as failover
from scripts.benchmarks.tools.comparison import RUNTIMES
from scripts.benchmarks.web_app import parts as web_app
from scripts.benchmarks.web_app.project import VARIANTS


def build_parser() -> argparse.ArgumentParser:
    """Return a parser that stores the benchmark's name as `what`."""
    parser = argparse.ArgumentParser(
        prog="scripts/bench",
        description=scripts.benchmarks.__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    benchmarks = Benchmarks(parser)
    benchmarks.add_parser("remove").add_argument("--replicas", type=int, default=50)
    _add_idle_benchmarks(benchmarks.add_parser("idle"), benchmarks.add_parser("memory"))
    schedule_parser = benchmarks.add_parser("schedule")
    for flag, default in (("tasks", 100_000), ("nodes", 5_000), ("more", 100), ("passes", 200)):
        schedule_parser.add_argument(f"--{flag}", type=int, default=default)
    stuck_parser = benchmarks.add_parser("stuck-updates")
    stuck_parser.add_argument("--commit", default=regression.PREVIOUS_RELEASE)
    for flag, default in (("updates", 200), ("nodes", 50), ("passes", 7)):
        stuck_parser.add_argument(f"--{flag}", type=int, default=default)
    network_parser = benchmarks.add_parser("network")
    network_parser.add_argument("--rounds", type=int, default=5)
    network_parser.add_argument("--seconds", type=float, default=2.0)
    _add_failover_benchmarks(benchmarks.add_parser("failover"), benchmarks.add_parser("loss"))
    _add_rounds(benchmarks.add_parser, run=30, redeploys=3, dns=3)
    endpoints_parser = benchmarks.add_parser("endpoints")
    for flag, default in (("few", 10), ("many", 200), ("rounds", 10)):
        endpoints_parser.add_argument(f"--{flag}", type=int, default=default)
    names_parser = benchmarks.add_parser("names")
    names_parser.add_argument("--services", type=int, default=20)
    names_parser.add_argument("--askers", type=int, default=4)
    names_parser.add_argument("--seconds", type=float, default=10.0)
    logs_parser = benchmarks.add_parser("logs")
    logs_parser.add_argument("--megabytes", type=int, default=1000)
    logs_parser.add_argument("--rounds", type=int, default=10)
    level_parser = benchmarks.add_parser("log-level")
    level_parser.add_argument("--lines", type=int, default=200_000)
    level_parser.add_argument("--rounds", type=int, default=3)
    store_parser = benchmarks.add_parser("store")
    for flag, default in (("configs", 300), ("rounds", 3)):
        store_parser.add_argument(f"--{flag}", type=int, default=default)
    _add_build_flags(benchmarks.add_parser("build"))
    benchmarks.add_parser("stalls").add_argument(
        "--parts", nargs="+", choices=stalls.PARTS, default=list(stalls.PARTS)
    )
    for name, add_flags in (
        ("api", _add_api_flags),
        ("cost", _add_cost_flags),
        ("regression", _add_regression_flags),
        ("start", _add_start_flags),
        ("image", _add_image_flags),
        ("hosts", _add_hosts_flags),
        ("beside-build", _add_beside_build_flags),
        ("binds", _add_binds_flags),
        ("layers", _add_layers_flags),
        ("backups", _add_backups_flags),
        ("cp", _add_cp_flags),
        ("move", _add_move_flags),
        ("dashboard", _add_dashboard_flags),
        ("deploy", _add_deploy_flags),
        ("everyday", _add_everyday_flags),
        ("features", _add_features_flags),
        ("floating-ip", _add_floating_ip_flags),
        ("git", _add_git_flags),
        ("ingress", _add_ingress_flags),
        ("outdated", _add_outdated_flags),
        ("overload", _add_overload_flags),
        ("reboot", _add_reboot_flags),
        ("release", _add_release_flags),
        ("restart", _add_restart_flags),
        ("mesh", _add_mesh_flags),
        ("scale", _add_scale_flags),
        ("update", _add_update_flags),
        ("volume", _add_volume_flags),
        ("web-app", _add_web_app_flags),
    ):
        add_flags(benchmarks.add_parser(name))
    return parser


def _add_comparison_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--swarm", action="store_true", help="compare with Docker Swarm")
    parser.add_argument(
        "--commit", action="append", default=[], help="compare with an earlier Shoal"
    )


def _add_api_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--parts", nargs="+", choices=api.PARTS, default=api.PARTS)
    for flag, default in (("services", 200), ("tasks", 500)):
        size = partial(_number_in, range(2, 100_001))
        parser.add_argument(f"--{flag}", type=size, default=default)
    parser.add_argument("--rounds", type=partial(_number_in, range(1, 101)), default=5)
    parser.add_argument("--seconds", type=float, default=2.0, help="for each list and host")
    _add_comparison_flags(parser)


def _add_build_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--parts", nargs="+", choices=build.PARTS, default=build.PARTS)
    for flag, default in (("files", 5000), ("first-files", 50_000), ("rounds", 5)):
        parser.add_argument(f"--{flag}", type=int, default=default)


def _add_cost_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--parts", nargs="+", choices=cost.PARTS, default=list(cost.PARTS))
    parser.add_argument("--rounds", type=partial(_number_in, range(1, 101)), default=3)
    _add_comparison_flags(parser)


def _add_features_flags(parser: argparse.ArgumentParser) -> None:
    parts = list(features.PARTS)
    parser.add_argument("--parts", nargs="+", choices=parts, default=parts)
    parser.add_argument("--rounds", type=partial(_number_in, range(1, 101)), default=3)


def _add_everyday_flags(parser: argparse.ArgumentParser) -> None:
    sizes = list(everyday.SIZES)
    parser.add_argument("--sizes", nargs="+", choices=sizes, default=sizes)
    parser.add_argument("--connections", nargs="+", choices=CONNECTIONS, default=CONNECTIONS)
    parser.add_argument("--commit", action="append", default=[], help="an earlier Shoal")
    parser.add_argument("--rounds", type=partial(_number_in, range(1, 101)), default=3)
    parser.add_argument(
        "--only", default="", metavar="REGEX", help="only the matching commands and pages"
    )


def _add_regression_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--commit", default=regression.PREVIOUS_RELEASE, help="default: %(default)s"
    )
    parser.add_argument(
        "--baseline",
        default=regression.BASELINE,
        metavar="COMMIT",
        help="a second commit to compare with; default: %(default)s",
    )
    parser.add_argument("--rounds", type=partial(_number_in, range(1, 101)), default=5)
    parser.add_argument("--idle-seconds", type=partial(_number_in, range(1, 601)), default=60)
    parser.add_argument(
        "--tolerance",
        type=partial(_number_in, range(1001)),
        default=regression.TOLERANCE_PERCENT,
        help="in percent; default: %(default)s",
    )


def _add_update_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--replicas", type=int, default=20)
    parser.add_argument("--parallelism", type=partial(_number_in, range(1, 101)), default=1)
    parser.add_argument("--rounds", type=partial(_number_in, range(1, 101)), default=3)
    parser.add_argument("--runtimes", nargs="+", choices=RUNTIMES, default=RUNTIMES)
    parser.add_argument("--orders", nargs="+", choices=update.ORDERS, default=update.ORDERS)
    _add_comparison_flags(parser)


def _add_idle_benchmarks(cpu: argparse.ArgumentParser, size: argparse.ArgumentParser) -> None:
    for parser in (cpu, size):
        parser.add_argument("--replicas", type=int, default=50)
    size.add_argument("--commit", action="append", default=[])
    cpu.add_argument("--seconds", type=float, default=60.0)
    cpu.add_argument("--parts", nargs="+", choices=idle.PARTS, default=list(idle.PARTS))
    _add_comparison_flags(cpu)


def _add_failover_benchmarks(
    lost_host: argparse.ArgumentParser, lossy: argparse.ArgumentParser
) -> None:
    parts = failover.PARTS
    lost_host.add_argument("--parts", nargs="+", choices=parts, default=list(parts))
    lost_host.add_argument("--rounds", type=partial(_number_in, range(1, 101)), default=1)
    _add_comparison_flags(lost_host)
    lossy.add_argument("--percent", type=float, default=3.0)
    lossy.add_argument("--seconds", type=float, default=600.0)


def _add_mesh_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--parts", nargs="+", choices=mesh.PARTS, default=list(mesh.PARTS))
    parser.add_argument("--rounds", type=partial(_number_in, range(1, 101)), default=3)
    parser.add_argument(
        "--loss-seconds", type=partial(_number_in, range(1, 86_401)), default=600
    )


def _add_floating_ip_flags(parser: argparse.ArgumentParser) -> None:
    parts = floating_ip.PARTS
    parser.add_argument("--parts", nargs="+", choices=parts, default=list(parts))
    parser.add_argument("--rounds", type=partial(_number_in, range(1, 101)), default=5)
    parser.add_argument(
        "--loss-seconds", type=partial(_number_in, range(1, 86_401)), default=600
    )


def _add_beside_build_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=partial(_number_in, range(1, 101)), default=5)


def _add_git_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=partial(_number_in, range(1, 101)), default=5)
    parser.add_argument("--branches", type=partial(_number_in, range(1001)), default=50)


def _add_outdated_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--apps", type=partial(_number_in, range(1, 101)), default=30)


def _add_overload_flags(parser: argparse.ArgumentParser) -> None:
    count = partial(_number_in, range(1, 101))
    parser.add_argument("--percent", type=count, default=15, help="each host's share of a core")
    parser.add_argument("--minutes", type=count, default=10)
    parser.add_argument("--apps", type=count, default=20)


def _add_restart_flags(parser: argparse.ArgumentParser) -> None:
    percent = partial(_number_in, range(1, 101))
    parser.add_argument(
        "--percent", type=percent, default=15, help="each host's share of a core"
    )
    parser.add_argument("--managers", type=int, choices=(1, 3), default=3)
    parser.add_argument("--workers", type=partial(_number_in, range(6)), default=1)
    parser.add_argument("--containers", type=partial(_number_in, range(3, 201)), default=50)
    parser.add_argument("--mesh", action="store_true", help="connect the hosts by WireGuard")


def _add_reboot_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--parts", nargs="+", choices=reboot.PARTS, default=list(reboot.PARTS))
    parser.add_argument("--mesh", action=argparse.BooleanOptionalAction, default=True)


def _add_release_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--parts", nargs="+", choices=release.PARTS, default=list(release.PARTS)
    )
    parser.add_argument("--rounds", type=partial(_number_in, range(1, 101)), default=1)
    parser.add_argument("--runs", type=partial(_number_in, range(1000, 100_001)), default=2000)


def _add_scale_flags(parser: argparse.ArgumentParser) -> None:
    size = partial(_number_in, range(1, 5001))
    parser.add_argument("--nodes", nargs="+", type=size, default=[100, 1000])
    parser.add_argument("--heartbeat", type=partial(_number_in, range(1, 61)), default=5)
    parser.add_argument("--idle-seconds", type=partial(_number_in, range(1, 601)), default=10)
    parser.add_argument("--until", choices=scale.STEPS, default=scale.STEPS[-1])


def _add_volume_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--parts", nargs="+", choices=volume.PARTS, default=list(volume.PARTS))
    parser.add_argument("--rounds", type=partial(_number_in, range(1, 101)), default=5)


def _add_web_app_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--parts", nargs="+", choices=web_app.PARTS, default=web_app.PARTS)
    versions = web_app.VERSIONS
    parser.add_argument("--versions", nargs="+", choices=versions, default=versions)
    parser.add_argument("--variants", nargs="+", choices=VARIANTS, default=VARIANTS)
    count = partial(_number_in, range(1, 101))
    parser.add_argument("--replicas", nargs="+", type=count, default=[2, 6])
    parser.add_argument("--rates", nargs="+", type=count, default=[1, 20])
    parser.add_argument("--rounds", type=count, default=1)
    parser.add_argument("--commit", action="append", default=[], help="an earlier Shoal")


def _add_backups_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--parts", nargs="+", choices=backups.PARTS, default=list(backups.PARTS)
    )
    size = partial(_number_in, range(1, 100_001))
    parser.add_argument("--megabytes", nargs="+", type=size, default=[250, 1000])
    parser.add_argument("--recovery-megabytes", type=size, default=100)


def _add_cp_flags(parser: argparse.ArgumentParser) -> None:
    files = partial(_number_in, range(20_000, 10_000_001))
    parser.add_argument("--files", type=files, default=200_000)


def _add_move_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--megabytes", type=int, default=1000)
    parser.add_argument("--files", type=int, nargs="+", default=[4, 200_000])
    parser.add_argument("--rate", default="200mbit", help="of the link, as for `tc`")


def _add_hosts_flags(parser: argparse.ArgumentParser) -> None:
    size = partial(_number_in, range(hosts.MANAGERS, 101))
    parser.add_argument("--sizes", nargs="+", type=size, default=[5, 50])
    parser.add_argument("--start-only", action="store_true", help="skip the update")
    parser.add_argument("--commit", action="append", default=[])


def _add_start_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--replicas", type=partial(_number_in, range(1, 1001)), default=50)
    parser.add_argument("--rounds", type=partial(_number_in, range(1, 101)), default=5)
    parser.add_argument("--runtimes", nargs="+", choices=RUNTIMES, default=RUNTIMES)
    _add_comparison_flags(parser)


def _add_image_flags(parser: argparse.ArgumentParser) -> None:
    for flag, default in (("replicas", 20), ("megabytes", 200)):
        parser.add_argument(f"--{flag}", type=int, default=default)


def _add_binds_flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--megabytes", type=int, default=1000)
    parser.add_argument("--files", type=int, default=0)
    parser.add_argument("--writable", action="store_true")


def _add_layers_flags(parser: argparse.ArgumentParser) -> None:
    for flag, default in (("layers", 32), ("files", 4800), ("rounds", 3)):
        parser.add_argument(f"--{flag}", type=int, default=default)


def _add_dashboard_flags(parser: argparse.ArgumentParser) -> None:
    for flag, default in (("replicas", 50), ("tasks", 1000), ("pages", 10), ("seconds", 30)):
        number = partial(_number_in, range(1, 10_001))
        parser.add_argument(f"--{flag}", type=number, default=default)


def _add_deploy_flags(parser: argparse.ArgumentParser) -> None:
    size = partial(_number_in, range(1, 100_001))
    parser.add_argument("--files", nargs="+", type=size, default=[5000, 50_000])
    parser.add_argument("--rounds", type=partial(_number_in, range(1, 101)), default=3)
    parser.add_argument("--commit", action="append", default=[])


def _add_rounds(add_parser: Callable[[str], argparse.ArgumentParser], **rounds: int) -> None:
    for name, default in rounds.items():
        add_parser(name).add_argument("--rounds", type=int, default=default)


def _add_ingress_flags(parser: argparse.ArgumentParser) -> None:
    for flag, (default, allowed) in ingress.COUNTS.items():
        parser.add_argument(f"--{flag}", type=partial(_number_in, allowed), default=default)


def _number_in(allowed: range, text: str) -> int:
    if not text.isdecimal() or int(text) not in allowed:
        raise argparse.ArgumentTypeError(f"must be a number from {allowed[0]} to {allowed[-1]}")
    return int(text)

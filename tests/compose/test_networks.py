"""Names, IP addresses and ports."""

FETCH = "timeout 3 wget -qO-"


def test_service_names(project):
    project.up("""
        services:
          db:
            image: app:1
            restart: always
            container_name: main-db
            networks: {default: {aliases: [postgres]}}
            environment: [NAME=db]
          web: {image: app:1, links: ["db:database"]}
        """)
    every_name = f"for name in db main-db postgres database; do {FETCH} $name; done | xargs"
    project.sh("web", every_name, "db db db db")
    project.sh("db", "getent hosts db | grep -c $(hostname -i)", "1", fact="own IP address")
    project.sh("db", f"{FETCH} {project.app}-web-1", "hello", fact="container's name")
    project.crash("db")
    project.runs(db=(1, 2), web=(1, 1))
    project.sh("web", every_name, "db db db db")
    project.do("stop db")
    project.sh(
        "web",
        "getent hosts db >/dev/null && echo resolves",
        "[status 2]",
        fact="stopped service's name",
    )


def test_name_of_replicas(project):
    project.up("""
        services:
          api: {image: app:1, deploy: {replicas: 2}}
          proxy: {image: app:1}
        """)
    count = "getent ahostsv4 api | grep -c STREAM"
    project.sh("proxy", count, "2", fact="IP addresses of the name")
    project.do("scale api=1")
    project.sh("proxy", f"{FETCH} api", "hello")


def test_separate_networks(project):
    project.up("""
        services:
          proxy: {image: app:1, networks: [front]}
          api: {image: app:1, networks: [front, back]}
          db: {image: app:1, networks: [back]}
        networks: {front: {}, back: {internal: true}}
        """)
    project.sh("api", f"{FETCH} db; {FETCH} proxy", "hello\nhello")
    project.sh("proxy", "getent hosts db", "[status 2]")
    project.look("db", "address eth0 inet=PRIVATE_IP")
    project.runs(proxy=(1, 1), api=(1, 1), db=(1, 1))
    project.edit("networks: [front]}", "networks: [front, back]}")
    project.do("up")
    project.runs(proxy=(1, 1), api=(1, 0), db=(1, 0))
    project.sh("proxy", f"{FETCH} db", "hello")


def test_fixed_addresses(project):
    project.up("""
        services:
          dns:
            image: app:1
            restart: always
            mac_address: 02:42:ac:11:00:99
            networks: {default: {ipv4_address: 172.29.7.53}}
          client: {image: app:1}
        networks:
          default: {ipam: {config: [{subnet: 172.29.7.0/24, ip_range: 172.29.7.128/25}]}}
        """)
    project.sh(
        "dns", "hostname -i; cat /sys/class/net/eth0/address", "172.29.7.53\n02:42:ac:11:00:99"
    )
    project.crash("dns")
    project.runs(dns=(1, 2), client=(1, 1))
    project.sh("client", f"{FETCH} 172.29.7.53", "hello")


def test_ipv6_network(project):
    project.up("""
        services: {web: {image: "app:1"}, client: {image: "app:1"}}
        networks:
          default: {enable_ipv6: true, ipam: {config: [{subnet: "fd00:7::/64"}]}}
        """)
    project.look("web", "sysctl ipv6/conf/eth0/disable_ipv6=0")
    by_address = f"{FETCH} http://[$(getent ahostsv6 web | awk 'NR == 1 {{ print $1 }}')]/"
    project.sh("client", by_address, "hello")
    project.do("restart web")
    project.sh("client", by_address, "hello")


def test_published_ports(project):
    project.up("""
        services:
          web:
            image: app:1
            restart: always
            ports: ["8080:80", "127.0.0.1:8081:80", "8090-8091:80-81", "5353:53/udp"]
        """)
    project.get(8080, "hello")
    project.get(8080, "hello", on_loopback=True)
    project.get(8081, "hello", on_loopback=True)
    project.get(8081, "closed")
    project.get(8090, "hello")
    project.edit("8080:80", "8082:80")
    project.do("up")
    project.get(8082, "hello")
    project.get(8080, "closed")
    project.do("stop")
    project.get(8082, "closed")


def test_one_port_of_a_range(project):
    project.up("services: {web: {image: 'app:1', ports: ['8083-9000:80']}}")
    project.get(8083, "hello")
    project.get(8084, "closed")
    project.runs(web=(1, 1))
    project.do("up")
    project.stays(web=1)


def test_port_in_use(project):
    project.up("services: {web: {image: 'app:1', ports: ['8080:80']}}")
    project.edit("}}", "}, other: {image: 'app:1', ports: ['8080:80']}}")
    project.do("up", status=1, says="8080")
    project.runs(web=(1, 1))
    project.get(8080, "hello")


def test_host_network(project):
    project.up("""
        services:
          hub: {image: app:1, network_mode: host, environment: [PORT=8123, NAME=hub]}
          bridge: {image: app:1, network_mode: host, environment: [PORT=8124]}
          panel: {image: app:1, extra_hosts: ["host.docker.internal:host-gateway"]}
        """)
    project.sh("bridge", f"{FETCH} localhost:8123", "hub")
    project.sh("panel", f"{FETCH} host.docker.internal:8123", "hub")
    project.edit("NAME=hub", "NAME=new")
    project.do("up")
    project.runs(hub=(1, 2), bridge=(1, 1), panel=(1, 1))
    project.sh("bridge", f"{FETCH} localhost:8123", "new")
    project.sh("panel", f"{FETCH} host.docker.internal:8123", "new")


def test_other_network_modes(project):
    project.up("""
        services:
          db: {image: app:1, network_mode: bridge, environment: [NAME=db]}
          web: {image: app:1, network_mode: bridge, links: ["db:database"]}
          alone: {image: app:1, network_mode: none}
        """)
    project.sh("web", f"{FETCH} database", "db")
    project.look("alone", "address lo inet=127.0.0.1")
    project.edit("NAME=db", "NAME=new")
    project.do("up --force-recreate")  # Compose would keep the link to the old container
    project.sh("web", f"{FETCH} database", "new")


def test_sidecar(project):
    project.up("""
        services:
          vpn: {image: app:1, restart: always, ports: ["8080:81"], environment: [NAME=vpn]}
          client:
            image: app:1
            restart: always
            network_mode: service:vpn
            environment: [NAME=client, PORT=81]
        """)
    project.get(8080, "client")
    project.sh("client", f"{FETCH} localhost", "vpn")
    project.runs(vpn=(1, 1), client=(1, 1))
    project.crash("client")
    project.runs(vpn=(1, 0), client=(1, 1))
    project.edit("NAME=vpn", "NAME=new")
    project.do("up")
    project.runs(vpn=(1, 1), client=(1, 1))
    project.get(8080, "client")


def test_changed_network(project):
    project.up("""
        services: {web: {image: "app:1"}}
        networks:
          default: {ipam: {config: [{subnet: 172.29.8.0/24}]}}
        """)
    project.edit("172.29.8", "172.29.9")
    project.do("up", says="another name")
    project.edit("{ipam:", f"{{name: {project.app}_default-2, ipam:")
    project.edit("172.29.9", "172.29.10")  # Docker has taken the other
    project.do("up --force-recreate")  # Compose would keep the container on the old network
    project.sh("web", "hostname -i | cut -d. -f1-3", "172.29.10")


def test_macvlan(project):
    project.up(
        """
        services:
          dns:
            image: app:1
            restart: always
            ports: ["8080:80"]
            networks: {lan: {ipv4_address: 172.30.50.53}}
        networks:
          lan:
            driver: macvlan
            driver_opts: {parent: eth0}
            ipam: {config: [{subnet: 172.30.50.0/24, gateway: 172.30.50.254}]}
        """,
        says="its ports are not published",
    )
    route = "ip route | awk '$1 == \"default\" { print $3 }'; hostname -i"
    project.sh("dns", route, "172.30.50.254\n172.30.50.53")
    project.get(8080, "closed")
    project.crash("dns")
    project.runs(dns=(1, 2))
    project.sh("dns", route, "172.30.50.254\n172.30.50.53")


def test_external_network(project):
    project.do("docker network create proxy")
    project.up(
        """
        services: {web: {image: "app:1", networks: [proxy]}}
        networks: {proxy: {external: true}}
        """,
        says="docker network create -d overlay --attachable proxy",
    )
    project.runs(web=(1, 1))


def test_ipv6_only_network(project):
    project.up(
        """
        services: {web: {image: "app:1"}}
        networks: {default: {enable_ipv4: false, enable_ipv6: true}}
        """,
        says="remove this key",
    )
    project.edit("enable_ipv4: false", f"name: {project.app}_both")
    project.do("up --force-recreate")
    project.sh("web", f"{FETCH} http://[::1]/", "hello")

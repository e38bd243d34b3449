"""What a container sees of its files, user, limits and settings."""


def test_plain_service(project):
    project.up("services: {web: {image: 'app:1'}}")
    project.runs(web=(1, 1))
    project.look(
        "web",
        "file /.dockerenv=regular empty file 755 0:0",
        "link /etc/mtab=/proc/mounts",
        "localhost=127.0.0.1",
    )
    project.prints("logs web", output="serving")
    project.do("up")
    project.stays(web=1)


def test_users_and_groups(project):
    project.up("""
        services:
          named: {image: app:1, user: app, group_add: [video, "2000"], working_dir: /new/place}
          numeric: {image: app:1, user: "1234:5678"}
          from-image: {image: app:user}
        """)
    project.look("named", "process Groups=29 44 1000 2000", "process directory=/new/place")
    project.look("numeric", "process Uid=1234 1234 1234 1234", "variable HOME=/")
    project.look("from-image", "variable A=image", "process directory=/home/app")
    project.prints(
        "exec -u root -w /tmp -e B=1 named sh -c", "id -u; pwd; echo $B", output="0\n/tmp\n1"
    )
    project.edit("1234:5678", "app:video")
    project.do("up")
    project.look("numeric", "process Gid=44 44 44 44")


def test_limits(project):
    project.up("""
        services:
          short:
            image: app:1
            mem_limit: 64m
            mem_reservation: 32m
            cpus: 0.5
            cpu_shares: 512
            cpuset: "0"
            pids_limit: 100
            shm_size: 128m
            oom_score_adj: 300
            ulimits: {nofile: {soft: 1000, hard: 2000}, nproc: 5000}
          long:
            image: app:1
            deploy:
              resources:
                limits: {cpus: "0.25", memory: 50M, pids: 60}
                reservations: {memory: 20M}
        """)
    project.look("short", "limit open files=1000 2000", "size of /dev/shm=131072")
    project.look("long", "cgroup pids.max=60")
    project.runs(short=(1, 1), long=(1, 1))
    project.edit("pids_limit: 100", "pids_limit: 200")
    project.do("up")
    project.runs(short=(1, 1), long=(1, 0))
    project.look("short", "cgroup pids.max=200")


def test_hardened_service(project):
    project.up("""
        services:
          web:
            image: app:1
            restart: always
            read_only: true
            cap_drop: [ALL]
            cap_add: [NET_BIND_SERVICE, CHOWN]
            security_opt: ["no-new-privileges:true"]
            sysctls: {net.core.somaxconn: 512}
            tmpfs: [/run, "/tmp:size=10m,mode=1770,exec"]
            volumes: [{type: tmpfs, target: /cache, tmpfs: {size: 1m}}]
        """)
    expected = ("process NoNewPrivs=1", "mount /=overlay ro", "sysctl core/somaxconn=512")
    project.look("web", *expected)
    project.sh("web", "df -k /tmp /cache | awk 'NR > 1 { print $2 }'", "10240\n1024")
    project.runs(web=(1, 1))
    project.crash("web")
    project.runs(web=(1, 1))
    project.look("web", *expected)


def test_init_terminal_and_device(project):
    project.up("""
        services:
          web:
            image: app:1
            init: true
            tty: true
            stdin_open: true
            devices: ["/dev/zero:/dev/sensor:r"]
        """)
    project.look(
        "web", "process input=/dev/pts/", "file /dev/sensor=character special file 666 0:0"
    )
    project.do("stop")
    project.runs(web=(0, 1))
    project.do("start")
    project.runs(web=(1, 1))
    project.sh("web", "head -c 2 /dev/sensor | wc -c", "2")


def test_variables(project):
    project.write(
        """
        services:
          web:
            image: app:${TAG:-1}
            env_file: [web.env, {path: missing.env, required: false}]
            environment:
              FROM_DOTENV: ${COLOR}
              FROM_SHELL:
              UNSET:
              EMPTY: ""
              PRICE: $$5
              NUMBER: 1.50
              TEMPLATE: "{{ name }}"
              OVERRIDDEN: by the file
        """,
        {
            ".env": "COLOR='dark $red'\r\n",
            "web.env": """
                export QUOTED="a b" # note
                OVERRIDDEN=no
                COPY=${COLOR}
                URL=a?b=c#d
                """,
        },
    )
    project.do("up", FROM_SHELL="grün")
    project.look("web", "variable FROM_DOTENV=dark $red", "variable FROM_SHELL=grün")
    project.runs(web=(1, 1))
    project.edit("a b", "c d", "web.env")
    project.do("up", FROM_SHELL="grün", TAG="2")
    project.runs(web=(1, 1))
    project.look("web", "variable QUOTED=c d", "variable VERSION=2")


def test_commands_and_entrypoints(project):
    project.up("""
        services:
          words: {image: app:user, command: "env 'B=two words' serve"}
          replaced: {image: app:user, entrypoint: [serve, own]}
          removed: {image: app:user, entrypoint: [], command: [serve]}
        """)
    project.look("words", "variable A=image", "variable B=two words")
    project.look("replaced", "process command=/bin/sh /bin/serve own")
    project.sh("removed", "grep -c A=image /proc/1/environ", "0 [status 1]")
    project.prints("run words sh -c", "echo $A; exit 3", output="image [status 3]")
    project.prints("run --entrypoint echo words hello", output="hello")
    project.do("exec words missing-program", status=127)
    project.do("run --entrypoint missing-program words", status=1)
    project.runs(words=(1, 1), replaced=(1, 1), removed=(1, 1))


def test_names_and_resolver(project):
    project.up("""
        services:
          mail:
            image: app:1
            hostname: mail
            domainname: example.test
            dns: [127.0.0.53]
            dns_search: [corp.test]
            dns_opt: ["timeout:1"]
            extra_hosts:
              - printer:10.9.9.9
              - nas=fd00::9
              - host.docker.internal:host-gateway
          web: {image: app:1, hostname: web.example.test}
        """)
    project.look("mail", "hostname=mail", "resolv.conf search=corp.test")
    project.look("web", "/etc/hostname=web.example.test")
    project.sh("mail", "hostname -f", "mail.example.test")
    project.sh("mail", "wget -qO- web.example.test", "hello")
    project.edit("printer:", "scanner:")
    project.do("up")
    project.sh("mail", "getent hosts scanner", "10.9.9.9        scanner")


def test_built_image(project):
    project.up(
        """
        services:
          web:
            build: {context: ., target: site, args: {TITLE: first}}
            restart: unless-stopped
        """,
        {
            ".dockerignore": "compose.yaml\nsecret.txt\n",
            "Dockerfile": """
                FROM app:1 AS site
                ARG TITLE
                RUN ls -A / >/tmp/root-in-build && echo $TITLE >/etc/title
                COPY --chown=app:app --chmod=750 . /www/
                USER app
                FROM site
                RUN false
                """,
            "index.html": "one",
            "secret.txt": "",
        },
    )
    project.look("web", "file /etc/title=regular file 644 0:0")
    project.sh(
        "web", "grep -c dockerenv /tmp/root-in-build; ls /www", "0\nDockerfile\nindex.html"
    )
    project.runs(web=(1, 1))
    project.do("up")
    project.stays(web=1)
    project.edit("one", "two", "index.html")
    project.do("up")
    project.runs(web=(1, 1))
    project.sh("web", "wget -qO- localhost", "two")
    project.edit("ARG TITLE", "RUN false", "Dockerfile")
    project.do("up", status=1)
    project.runs(web=(1, 0))


def test_docker_socket(project):
    project.up("""
        services:
          watcher: {image: app:1, volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]}
        """)
    project.sh("watcher", "stat -c '%F %a %u' /run/docker.sock", "socket 660 0")
    project.do("restart")
    project.runs(watcher=(1, 2))
    project.sh("watcher", "stat -c %F /run/docker.sock", "socket")

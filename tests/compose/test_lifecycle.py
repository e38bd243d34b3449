"""What runs, in which order and how often."""

HEALTH = "{test: 'test -e /tmp/ready', interval: 1s, retries: 30}"


def test_restart_policies(project):
    project.up("""
        services:
          always: {image: app:1, restart: always}
          unless: {image: app:1, restart: unless-stopped}
          failure: {image: app:1, restart: on-failure}
          never: {image: app:1, restart: "no"}
        """)
    project.runs(always=(1, 1), unless=(1, 1), failure=(1, 1), never=(1, 1))
    for service in ("always", "unless", "failure", "never"):
        project.crash(service)
    project.runs(always=(1, 1), unless=(1, 1), failure=(1, 1))
    for service in ("always", "unless", "failure"):
        project.crash(service, 0)
    project.runs(always=(1, 1), unless=(1, 1))
    project.stays(always=1, unless=1)
    project.do("up")
    project.runs(always=(1, 0), unless=(1, 0), failure=(1, 1), never=(1, 1))


def test_crash_without_restart_policy(project):
    project.up("services: {web: {image: 'app:1', ports: ['8080:80']}}")
    project.runs(web=(1, 1))
    project.crash("web")
    project.stays()


def test_limited_attempts(project):
    project.up("services: {worker: {image: 'app:1', restart: 'on-failure:2'}}")
    project.runs(worker=(1, 1))
    for _ in range(2):
        project.crash("worker")
        project.runs(worker=(1, 1))
    project.crash("worker")
    project.stays()
    project.do("start")
    project.runs(worker=(1, 1))


def test_migration_before_server(project):
    project.up(f"""
        services:
          db:
            image: app:1
            command: sh -c 'sleep 2; touch /tmp/ready; exec serve'
            healthcheck: {HEALTH}
          migrate:
            image: app:1
            command: wget -qO- db
            depends_on: {{db: {{condition: service_healthy}}}}
          web:
            image: app:1
            depends_on: {{migrate: {{condition: service_completed_successfully}}}}
        """)
    project.order("start", "db", "migrate", "web")
    project.runs(db=(1, 1), migrate=(0, 1), web=(1, 1))
    project.do("up", says=f"shoal run {project.app}/migrate")
    project.runs(db=(1, 0), migrate=(0, 1), web=(1, 0))
    project.prints("run migrate", output="hello")
    project.edit("wget -qO- db", "'false'")
    project.do("up", status=1)
    project.runs(db=(1, 0), migrate=(0, 1), web=(1, 0))
    project.stays(db=1, web=1)


def test_seed_runs_once(project):
    project.up("""
        services:
          db: {image: app:1, restart: always, volumes: ["data:/data"]}
          fill: {image: app:1, command: sh -c 'echo row >>/data/rows', volumes: ["data:/data"]}
        volumes: {data: {}}
        """)
    project.runs(db=(1, 1), fill=(0, 1))
    project.crash("db")
    project.runs(db=(1, 1))
    project.stays(db=1)
    project.sh("db", "cat /data/rows", "row")


def test_restart_with_finished_migration(project):
    project.up("""
        services:
          web: {image: app:1, restart: always}
          migrate: {image: app:1, command: "true", restart: "no"}
        """)
    project.runs(web=(1, 1), migrate=(0, 1))
    project.do("restart")
    project.runs(web=(1, 1), migrate=(0, 1))
    project.stays(web=1)


def test_unhealthy_service(project):
    project.up("""
        x-checked: &checked
          image: app:1
          healthcheck: {test: "test ! -e /tmp/sick", interval: 1s, retries: 2}
        services:
          kept: {<<: *checked, restart: "no"}
          restarted: {<<: *checked, restart: always}
        """)
    project.runs(kept=(1, 1), restarted=(1, 1))
    project.sh("kept", "touch /tmp/sick")
    project.stays(kept=1, restarted=1)
    project.sh("kept", "rm /tmp/sick")
    project.do("exec restarted touch /tmp/sick")
    project.stays(kept=1, restarted=1)


def test_unhealthy_dependency(project):
    project.up(
        """
        services:
          db:
            image: app:1
            restart: "no"
            healthcheck: {test: "false", interval: 1s, retries: 2}
          web: {image: app:1, depends_on: {db: {condition: service_healthy}}}
        """,
        status=1,
    )
    project.runs(db=(1, 1))
    project.edit('"false"', '"true"')
    project.do("up")
    project.runs(db=(1, 1), web=(1, 1))


def test_broken_release(project):
    project.up("services: {web: {image: 'app:1', restart: always, ports: ['8080:80']}}")
    project.get(8080, "hello")
    project.edit("restart:", "command: 'false', restart:")
    project.do("up", says="web was rolled back")
    project.get(8080, "closed")
    project.edit("command: 'false'", "environment: [NAME=fixed]")
    project.do("up")
    project.get(8080, "fixed")
    project.edit("app:1", "app:missing', pull_policy: 'never")
    project.do("up", status=1)
    project.get(8080, "fixed")


def test_order_of_stops(project):
    project.up("""
        services:
          db: {image: app:1}
          api: {image: app:1, depends_on: [db], environment: [ON_STOP=sleep 1]}
          web: {image: app:1, depends_on: [api], environment: [ON_STOP=sleep 2]}
        """)
    project.order("start", "db", "api", "web")
    project.do("stop")
    project.order("die", "web", "api", "db")
    project.runs(db=(0, 1), api=(0, 1), web=(0, 1))
    project.do("start")
    project.runs(db=(1, 1), api=(1, 1), web=(1, 1))
    project.order("start", "db", "api", "web")
    project.do("down")
    project.runs()
    project.order("die", "web", "api", "db")


def test_stop_one_service(project):
    project.up("""
        services:
          db: {image: app:1, restart: always}
          web: {image: app:1, restart: always, depends_on: [db]}
        """)
    project.runs(db=(1, 1), web=(1, 1))
    project.do("stop db")
    project.stays(web=1)
    project.do("exec db true", status=1)
    project.do("up")
    project.runs(db=(1, 1), web=(1, 0))
    project.do("stop")
    project.do("start web")
    project.runs(db=(1, 1), web=(1, 1))


def test_restart_of_dependency(project):
    project.up("""
        services:
          db: {image: app:1}
          follows: {image: app:1, depends_on: {db: {condition: service_started, restart: true}}}
          stays: {image: app:1, depends_on: [db]}
        """)
    project.runs(db=(1, 1), follows=(1, 1), stays=(1, 1))
    project.do("restart db")
    project.runs(db=(1, 1), follows=(1, 1), stays=(1, 0))
    project.edit("db: {image: app:1}", "db: {image: app:2}")
    project.do("up")
    project.runs(db=(1, 1), follows=(1, 1), stays=(1, 0))
    project.stays(db=1, follows=1, stays=1)


def test_signals_and_hooks(project):
    project.up("""
        services:
          web:
            image: app:1
            command: sh -c 'trap "echo quit >>/data/log; exit" QUIT; sleep 999 & wait'
            stop_signal: SIGQUIT
            volumes: ["data:/data"]
            post_start: [{command: sh -c 'echo started >>/data/log'}]
            pre_stop: [{command: sh -c 'echo stopping >>/data/log'}]
          deaf: {image: app:1, command: sleep 999, stop_grace_period: 1s}
        volumes: {data: {}}
        """)
    project.do("stop")
    project.do("start")
    project.runs(web=(1, 2), deaf=(1, 2))
    project.sh("web", "xargs </data/log", "started stopping quit started")


def test_replicas(project):
    project.up("""
        services:
          web: {image: app:1, deploy: {replicas: 2}}
          spare:
            image: app:1
            deploy: {replicas: 0}
        """)
    project.runs(web=(2, 2))
    project.do("scale web=3")
    project.runs(web=(3, 1))
    project.edit("deploy: {replicas: 0}", "")
    project.edit("replicas: 2", "replicas: 1")
    project.do("up")
    project.runs(web=(1, 0), spare=(1, 1))
    project.do("scale spare=2")
    project.do("up")
    project.runs(web=(1, 0), spare=(1, 1))


def test_profiles(project):
    project.up("""
        services:
          web: {image: app:1}
          debug: {image: app:1, profiles: [debug]}
          tool: {image: app:1, profiles: [tools], depends_on: [web], command: wget -qO- web}
        """)
    project.runs(web=(1, 1))
    project.do("run tool", says="shoal deploy tool")
    project.edit("profiles: [tools]", "profiles: [tools], deploy: {replicas: 0}")
    project.do("up tool")
    project.prints("run tool", output="hello")
    project.do("up", COMPOSE_PROFILES="debug")
    project.runs(web=(1, 0), debug=(1, 1))
    project.do("up --remove-orphans")
    project.stays(web=1, debug=1)


def test_removed_service(project):
    project.up(
        "services: {web: {image: 'app:1'}, old: {image: 'app:1'}, older: {image: 'app:1'}}"
    )
    project.runs(web=(1, 1), old=(1, 1), older=(1, 1))
    project.edit(", older: {image: 'app:1'}", "")
    project.do("up", says="--remove-orphans")
    project.runs(web=(1, 0), old=(1, 0), older=(1, 0))
    project.do("up --remove-orphans")
    project.runs(web=(1, 0), old=(1, 0))
    project.edit(", old: {image: 'app:1'}", "")
    project.do("up", COMPOSE_REMOVE_ORPHANS="true", says="COMPOSE_REMOVE_ORPHANS")
    project.runs(web=(1, 0))


def test_merged_files(project):
    project.up(
        """
        include: [db/compose.yaml]
        services:
          web: {extends: {file: base.yaml, service: base}, ports: ["8080:80"]}
        """,
        {
            "base.yaml": "services: {base: {image: 'app:1', environment: {NAME: base, A: a}}}",
            "db/compose.yaml": "services: {db: {image: 'app:1', env_file: db.env}}",
            "db/db.env": "NAME=db",
            "compose.override.yaml": """
                services:
                  web: {environment: {NAME: override}, ports: !override ["8081:80"]}
                """,
        },
    )
    project.get(8081, "override")
    project.get(8080, "closed")
    project.sh("web", "echo $A; wget -qO- db", "a\ndb")
    project.runs(web=(1, 1), db=(1, 1))
    project.edit("=db", "=edited", "db/db.env")
    project.edit("A: a", "A: b", "base.yaml")
    project.do("up db")
    project.runs(web=(1, 0), db=(1, 1))
    project.edit("ports:", "prots:")
    project.do("up", status=1, says="prots")
    project.runs(web=(1, 0), db=(1, 0))

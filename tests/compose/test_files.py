"""Volumes, bind mounts, secrets and configs, and what survives a change."""

STAT = "stat -Lc '%a %u:%g'"


def test_named_volume(project):
    project.up("""
        services:
          db: {image: app:1, restart: always, volumes: ["data:/data", "empty:/home/app:nocopy"]}
          reader: {image: app:1, volumes: ["data:/shared:ro"], depends_on: [db]}
        volumes: {data: {}, empty: {}}
        """)
    project.look("db", "file /data=directory 755 1000:1000")
    project.look("reader", "mount /shared=disk ro")
    project.sh(
        "db", "ls /data /home/app | xargs; echo row >/data/rows", "/data: from-image /home/app:"
    )
    project.edit("app:1, restart", "app:2, restart")
    project.do("up")
    project.runs(db=(1, 2), reader=(1, 1))
    project.do("down")
    project.runs()
    project.do("up")
    project.sh("reader", "cat /shared/rows; ls /.dockerenv", "row\n/.dockerenv")
    project.do("down --volumes")
    project.do("up")
    project.sh("reader", "ls /shared", "from-image")


def test_anonymous_volumes(project):
    project.up("services: {db: {image: 'app:volume', restart: always, volumes: [/cache]}}")
    project.look("db", "mount /data=disk rw", "mount /cache=disk rw")
    project.sh("db", "echo a >/data/a; echo b >/cache/b")
    project.crash("db")
    project.runs(db=(1, 2))
    project.edit("restart:", "environment: [A=1], restart:")
    project.do("up")
    project.runs(db=(1, 1))
    project.sh("db", "cat /data/a /cache/b", "a\nb")


def test_volume_subpath_and_nested_mounts(project):
    project.up(
        """
        services:
          setup: {image: app:1, command: mkdir -p /all/site, volumes: ["data:/all"]}
          web:
            image: app:1
            depends_on: {setup: {condition: service_completed_successfully}}
            volumes:
              - {type: volume, source: data, target: /www, volume: {subpath: site}}
              - ./index.html:/www/index.html:ro
              - /www/cache
        volumes: {data: {}}
        """,
        {"index.html": "page"},
    )
    project.sh("web", "ls /www | xargs; wget -qO- localhost", "cache index.html\npage")
    project.do("restart web")
    project.runs(setup=(0, 1), web=(1, 2))
    project.sh("web", "wget -qO- localhost", "page")


def test_volumes_from(project):
    project.up("""
        services:
          db: {image: app:1, volumes: ["data:/data"]}
          backup: {image: app:1, volumes_from: ["db:ro"]}
        volumes: {data: {}}
        """)
    project.sh("db", "echo row >/data/rows")
    project.look("backup", "mount /data=disk rw")
    project.do("stop db")
    project.runs(db=(0, 1), backup=(1, 1))
    project.sh("backup", "cat /data/rows", "row")


def test_read_only_binds(project):
    project.write(
        """
        services:
          web:
            image: app:1
            volumes: [./site:/www:ro, ./web.conf:/etc/web.conf:ro, ./start.sh:/start.sh:ro]
        """,
        {"site/index.html": "one", "web.conf": "a=1", "start.sh": "#!/bin/sh\necho started\n"},
    )
    project.local("chmod 755 start.sh; ln -s index.html site/link")
    project.do("up")
    project.look("web", "file /etc/web.conf=regular file 644 0:0", "mount /www=disk ro")
    project.sh("web", "/start.sh; readlink /www/link", "started\nindex.html")
    project.runs(web=(1, 1))
    project.edit("one", "two", "site/index.html")
    project.edit("a=1", "a=2", "web.conf")
    project.do("restart", says="shoal deploy")
    project.runs(web=(1, 1))
    project.sh("web", "cat /www/index.html /etc/web.conf", "twoa=2", fact="edited files")
    project.do("up")
    project.sh("web", "cat /www/index.html /etc/web.conf", "twoa=2", fact="edited files")


def test_writable_binds(project):
    project.write(
        """
        services:
          web:
            image: app:1
            user: app
            restart: always
            volumes: [./uploads:/uploads, ./missing:/missing, ./state.db:/state.db]
        """,
        {"uploads/photo": "photo", "state.db": "a\n"},
    )
    project.local("chown -R 1000:1000 uploads state.db; chmod 700 uploads")
    project.do("up", says="./uploads")
    project.look(
        "web", "file /uploads=directory 700 1000:1000", "file /missing=directory 755 0:0"
    )
    project.sh("web", "echo new >/uploads/new; echo b >>/state.db")
    project.local("ls uploads | xargs", "new photo", fact="project's directory")
    project.edit("app:1", "app:2")
    project.do("up")
    project.runs(web=(1, 2))
    project.sh("web", "cat /uploads/new /state.db", "new\na\nb")


def test_host_path(project):
    project.up("""
        services:
          db: {image: app:1, restart: always, volumes: ["@HOME@/db:/db"]}
          backup: {image: app:1, volumes: ["@HOME@/db:/db:ro"], depends_on: [db]}
        """)
    project.look("db", "file /db=directory 755 0:0")
    project.sh("db", "echo row >/db/rows")
    project.local("cat $PWD-home/db/rows", "row")
    project.do("down")
    project.do("up")
    project.sh("backup", "cat /db/rows; ls /.dockerenv", "row\n/.dockerenv")


def test_private_key(project):
    project.write(
        """
        services:
          db:
            image: app:1
            user: "999:999"
            volumes: [./key:/key:ro]
            secrets: [key]
            configs: [start.sh]
        secrets: {key: {file: key}}
        configs: {start.sh: {file: start.sh}}
        """,
        {"key": "first", "start.sh": "#!/bin/sh\necho started\n"},
    )
    project.local("chown 999:999 key; chmod 600 key; chmod 755 start.sh")
    project.do("up")
    project.sh(
        "db", f"{STAT} /key /run/secrets/key; /start.sh", "600 999:999\n600 999:999\nstarted"
    )
    project.edit("first", "second", "key")
    project.do("up --force-recreate")
    project.runs(db=(1, 2))
    project.sh("db", f"{STAT} /key; cat /key", "600 999:999\nsecond")


def test_secrets_and_configs(project):
    project.write(
        """
        services:
          web:
            image: app:1
            secrets:
              - password
              - empty
              - certificates
              - {source: token, target: /etc/token, uid: "1000", gid: "29", mode: 0440}
            configs: [{source: inline, target: /etc/web.conf}]
        secrets:
          password: {file: password.txt}
          empty: {file: empty.txt}
          certificates: {file: certificates}
          token: {environment: TOKEN}
        configs:
          inline: {content: "color=${COLOR}"}
        """,
        {
            ".env": "TOKEN=abc\nCOLOR=red\n",
            "password.txt": "secret\n",
            "empty.txt": "",
            "certificates/ca.pem": "ca\n",
        },
    )
    project.do("up")
    project.look("web", "file /etc/token=regular file 440 1000:29")
    project.sh("web", "cd /run/secrets; cat password empty certificates/ca.pem", "secret\nca")
    project.runs(web=(1, 1))
    project.edit("red", "blue", ".env")
    project.do("up")
    project.runs(web=(1, 0))
    project.do("up --force-recreate")
    project.sh("web", "cat /etc/web.conf", "color=blue")


def test_copy_files(project):
    project.up("""
        services:
          web: {image: app:1, restart: always, volumes: ["data:/data"]}
        volumes: {data: {}}
        """)
    project.do("cp web:/data copy")
    project.local("cat copy/from-image; echo edited >copy/from-image", "from the image")
    project.do("cp copy/from-image web:/data/from-image")
    project.sh("web", "cat /data/from-image", "edited")
    project.sh("web", "stat -c %u /data/from-image", "0", fact="owner of a replaced file")
    project.do("cp web:/missing copy", status=1)
    project.do("stop")
    project.local("echo repaired >repaired")
    project.do("cp repaired web:/data/conf")
    project.do("cp web:/data/from-image again")
    project.local("cat again", "edited")
    project.do("start")
    project.sh("web", "cat /data/conf", "repaired")
    project.runs(web=(1, 2))


def test_files_outside_volumes(project):
    project.up("services: {web: {image: 'app:1', restart: always}}")
    project.sh("web", "touch /installed")
    project.do("restart")
    project.sh("web", "ls /installed", "/installed", fact="own file")
    project.sh("web", "touch /installed")
    project.crash("web")
    project.runs(web=(1, 3))
    project.sh("web", "ls /installed", "/installed", fact="own file")
    project.do("up --force-recreate")
    project.sh("web", "ls /installed", "[status 1]", fact="own file")


def test_volumes_from_anonymous_volume(project):
    project.up(
        """
        services:
          db: {image: app:1, volumes: [/data]}
          backup: {image: app:1, volumes_from: [db]}
        """,
        says="declare a top-level volume",
    )
    project.edit("[/data]", "['data:/data']")
    project.edit("services:", "volumes: {data: {}}\nservices:")
    project.do("up")
    project.sh("db", "echo row >/data/rows")
    project.sh("backup", "cat /data/rows", "row")

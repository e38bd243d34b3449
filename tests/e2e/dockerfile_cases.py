"""Documented BuildKit Dockerfile features, each with its expected result or error.

The context has these files:

    a.txt b.txt c.md tool.sh (mode 700) !odd "with blank" link -> a.txt packed.tar.gz (packed/p)
    deep/one.txt deep/two.md deep/er/three.txt
"""

from typing import NamedTuple


class Case(NamedTuple):
    """Dockerfile instructions, a shell command to run in the image, and its output."""

    dockerfile: str
    look: str
    found: str


_LIST = "find . -mindepth 1 | sort | xargs"
_MODES = "stat -c %a"

COPIES = [
    Case("COPY a.txt /1", "cat /1", "a"),
    Case("COPY a.txt b.txt /2/", f"cd /2; {_LIST}", "./a.txt ./b.txt"),
    Case("COPY deep /3", f"cd /3; {_LIST}", "./er ./er/three.txt ./one.txt ./two.md"),
    Case("COPY *.txt none* /4/", f"cd /4; {_LIST}", "./a.txt ./b.txt"),
    Case(r"COPY \!o* /5/", f"cd /5; {_LIST}", "./!odd"),
    Case(
        "COPY [!b]*d [^a-d]* /6/",
        f"cd /6; {_LIST}",
        "./!odd ./link ./packed.tar.gz ./tool.sh ./with blank",
    ),
    Case('COPY ["with blank", "/7 8"]', "cat '/7 8'", "blank"),
    Case("COPY ../../a.txt /9", "cat /9", "a"),
    Case("COPY link /10", "cat /10; test -L /10 || echo :file", "a:file"),
    Case("COPY --chmod=640 a.txt /11/x/y", f"{_MODES} /11/x/y /11/x", "640\n640"),
    Case("COPY --chmod=u=rwX,go=rX a.txt tool.sh /12/", f"{_MODES} /12/*", "644\n755"),
    Case("COPY --chmod=+x a.txt /13", f"{_MODES} /13", "755"),
    Case("ARG mode=600\nCOPY --chmod=$mode a.txt /14", f"{_MODES} /14", "600"),
    Case("COPY --chown=7 a.txt /15", "stat -c %u:%g /15", "7:7"),
    Case("COPY --chown=root:8 --chmod=4755 a.txt /16", "stat -c %u:%g:%a /16", "0:8:4755"),
    Case("COPY --exclude=*.md deep /17", f"cd /17; {_LIST}", "./er ./er/three.txt ./one.txt"),
    Case("COPY --exclude=er --exclude=o* deep /18/", f"cd /18; {_LIST}", "./two.md"),
    Case("COPY --exclude=*.txt * /19/", "ls /19 | grep -e txt -e md | xargs", "c.md two.md"),
    Case("COPY --parents deep/er/three.txt /20/", "cat /20/deep/er/three.txt", "three"),
    Case(
        "COPY --parents ./deep/./**/*.txt /21/",
        f"cd /21; {_LIST}",
        "./er ./er/three.txt ./one.txt",
    ),
    Case("COPY --parents --exclude=**/*.md deep /22/", "ls /22/deep | xargs", "er one.txt"),
    Case("COPY --link --chown=nobody a.txt /23/in/", "stat -c %G /23/in/a.txt", "nogroup"),
    Case("COPY --link=false a.txt /24", "cat /24", "a"),
    Case("COPY tool.sh /25/\nCOPY deep /25", "ls /25 | xargs", "er one.txt tool.sh two.md"),
    Case("COPY none* /26/", "ls -d /26", "/26"),
    Case("WORKDIR /27\nCOPY a.txt .\nCOPY a.txt ./b\nWORKDIR /", "ls /27 | xargs", "a.txt b"),
    Case("ADD packed.tar.gz /28/", "cat /28/packed/p", "p"),
    Case("ADD --unpack=false packed.tar.gz /29/", "ls /29", "packed.tar.gz"),
    Case("ADD --chown=7:8 packed.tar.gz /30/", "stat -c %u:%g /30/packed/p", "7:8"),
    Case("COPY --from=busybox /bin/sh /31", "cmp /31 /bin/sh && echo same", "same"),
    Case("COPY --from=other --chmod=400 made.txt /32", "cat /32; stat -c %a /32", "other\n400"),
    Case("COPY --from=0 /made.txt /33", "cat /33", "other"),
]

DOCUMENTS = [
    Case("COPY <<EOF /h1\na  b\n\tc\nEOF", "cat /h1; stat -c %a /h1", "a  b\n\tc\n644"),
    Case("COPY <<-EOF /h2\n\t\ta\n\tEOF", "cat /h2", "a"),
    Case(
        "ARG w=world\nCOPY <<EOF /h3\nhello ${w} '$w' \\$w\nEOF",
        "cat /h3",
        "hello world 'world' $w",
    ),
    Case("COPY <<'EOF' /h4\n$w \\ # no comment\nEOF", "cat /h4", "$w \\ # no comment"),
    Case('COPY <<one <<"two" a.txt /h5/\n1\none\n2\ntwo', "cat /h5/*", "a1\n2"),
    Case("COPY --chmod=700 --chown=3 <<EOF /h6\nx\nEOF", "stat -c %a:%u /h6", "700:3"),
    Case("ADD <<EOF /h7\nx\nEOF", "cat /h7", "x"),
]

COMMANDS = [
    Case("COPY --from=scripted /dev /r0/", "find /r0 -name 'pipes*'", ""),
    Case(
        'RUN <<EOF\n#!/bin/awk -f\nBEGIN { print 6 * 7 > "/r4" }\nEOF',
        "cat /r4",
        "42",
    ),
    Case("RUN <<EOF\necho one > /r1\necho two >> /r1\nEOF", "cat /r1", "one\ntwo"),
    Case("RUN <<-EOF cat > /r2\n\tx\n\tEOF", "cat /r2", "x"),
    Case("RUN <<A cat > /r3 && <<B cat >> /r3\na\nA\nb\nB", "cat /r3", "a\nb"),
    Case("ENV a=env\nARG a=arg\nRUN env | grep ^a= > /r5", "cat /r5", "a=arg"),
    Case(
        "VOLUME /v1\nUSER nobody\nWORKDIR /v1/app\nRUN echo kept > f\nUSER 0",
        "cat /v1/app/f; stat -c %U:%G /v1/app",
        "kept\nnobody:nogroup",
    ),
    Case('SHELL ["/bin/awk"]\nRUN <<EOF\nBEGIN { print "awk" > "/r6" }\nEOF', "cat /r6", "awk"),
]
"""Cases that follow a `scripted` stage, whose script must leave no files in its image."""

VARIABLES = [
    Case("ENV v1=abc\nENV v1=new v2=$v1", 'echo "$v1 $v2"', "new abc"),
    Case("ENV v3='a $x' v4=b\\ c v5=\"d $v1\"", 'echo "$v3,$v4,$v5"', "a $x,b c,d new"),
    Case("ENV v6 as  before", 'echo "$v6"', "as  before"),
    Case(
        "ENV p=x/y.tar.gz\nENV q=${p##*/} r=${p%%.*} s=${p/y/z}",
        'echo "$q $r $s"',
        "y.tar.gz x/y x/z.tar.gz",
    ),
    Case("ENV d=${none:-def} e=${p:+set} f=${none-}x", 'echo "$d $e $f"', "def set x"),
    Case(r"ENV g=\$p h=\${p}", 'echo "$g $h"', "$p ${p}"),
    Case("ARG TARGETARCH TARGETOS\nENV i=$TARGETOS/$TARGETARCH", "echo $i", "linux/arm64"),
    Case(
        "ARG BUILDOS TARGETVARIANT=none\nENV j=$BUILDOS/$TARGETVARIANT", "echo $j", "linux/none"
    ),
    Case("ARG outside\nENV k=$outside", "echo $k", "1-2"),
    Case("ARG given=default\nENV l=$given", "echo $l", "from the client"),
    Case("ARG m=arg\nENV m=env\nENV n=$m", "echo $n", "env"),
]
"""Built for linux/arm64 with `given`, after `ARG one=1` and `ARG outside=$one-2`."""

SETTINGS = [
    ('CMD x\nCMD ["a", "$b"]', "Cmd", ["a", "$b"]),
    ("ENTRYPOINT exec top -b", "Entrypoint", ["/bin/awk", "exec top -b"]),
    ("EXPOSE 8:80 90-91/udp", "ExposedPorts", {"80/tcp": {}, "90/udp": {}, "91/udp": {}}),
    ("VOLUME /v1 /v2", "Volumes", {"/v1": {}, "/v2": {}}),
    ('LABEL a="b c" d=$PWD', "Labels", {"a": "b c", "d": ""}),
    ("USER 7:8", "User", "7:8"),
    ("WORKDIR /w\nWORKDIR x", "WorkingDir", "/w/x"),
    ("STOPSIGNAL SIGINT", "StopSignal", "SIGINT"),
    (
        "HEALTHCHECK --interval=1m --retries=2 CMD true",
        "Healthcheck",
        {"Test": ["CMD-SHELL", "true"], "Interval": 60 * 10**9, "Retries": 2},
    ),
    ("ONBUILD COPY <<EOF /x\n$a\nEOF", "OnBuild", ["COPY <<EOF /x\n$a\nEOF"]),
    ('SHELL ["sh", "-c"]', "Shell", ["sh", "-c"]),
]
"""Instructions to follow `COMMANDS`, with the expected image config key and value."""

REFUSALS = [
    ("# syntax=docker/dockerfile:2\nFROM scratch", "docker/dockerfile:2"),
    ("# syntax=my/language\nFROM scratch", "my/language"),
    ("FROM busybox\nRUN <<EOF\na", "line 2: unterminated heredoc"),
    ("FROM busybox\nCOPY none /x", "none"),
    ("FROM busybox\nCOPY --chmod=64a a.txt /x", "invalid chmod parameter: '64a'"),
    ("FROM busybox\nCOPY --parent a.txt /x", "line 2: unknown flag: --parent"),
    ("FROM busybox\nCOPY a.txt b.txt /x", "end it with a /"),
    ("FROM busybox\nCOPY a.txt /etc/passwd/x", "cannot copy to non-directory"),
    ("FROM busybox\nCOPY deep /etc/passwd", "cannot copy to non-directory"),
    ("FROM busybox\nARG i=busybox\nCOPY --from=$i / /x", "variables are not expanded"),
    ("FROM busybox\nCOPY https://h/x /x", "use ADD"),
    ("FROM busybox\nADD git@127.0.0.1:x.git /x", "no SSH keys"),
    ("FROM busybox\nADD --checksum=sha256:00 a.txt /x", "--checksum needs"),
    ('FROM busybox\nARG a\nENV b="${a:?must be given}"', "a: must be given"),
    ("FROM --platform=$none busybox", "the platform is empty"),
    ("FROM $none", "should not be blank"),
    ("FROM busybox\nONBUILD FROM x", "isn't allowed as an ONBUILD trigger"),
    ("FROM busybox\nCOPPY a /b", "did you mean COPY?"),
]
"""Invalid Dockerfiles, each with a substring of the expected error."""

REMOTE = [
    Case("ADD {url}/a.txt /u1/", "cat /u1/a.txt; stat -c :%a /u1/a.txt", "a:600"),
    Case("ADD --chmod=644 {url}/a.txt /u2", "stat -c %a /u2", "644"),
    Case("ADD --checksum=sha256:{digest} {url}/a.txt /u3", "cat /u3", "a"),
    Case("ADD {url}/packed.tar.gz /u4/", "ls /u4", "packed.tar.gz"),
    Case("ADD --unpack {url}/packed.tar.gz /u5/", "cat /u5/packed/p", "p"),
    Case("ADD {url}/x.git /u6", "ls -A /u6; stat -c %a /u6/sub", "new\nsub\n755"),
    Case("ADD {url}/x.git#v1:sub /u7", "ls -A /u7", "old"),
    Case("ADD {url}/x.git?tag=v1&subdir=sub /u8", "ls -A /u8", "old"),
    Case("ADD --keep-git-dir=true {url}/x.git /u9", "ls -A /u9", ".git\nnew\nsub"),
    Case("ADD --checksum={commit} {url}/x.git#v1 /u10/", "ls -A /u10", "sub"),
]
"""`url` is a web server, `digest` is that of its a.txt, `commit` is a prefix of `v1`'s ID."""

REMOTE_REFUSALS = [
    ("ADD --checksum=sha256:{commit} {url}/a.txt /x", "has the checksum sha256:{digest}"),
    ("ADD --checksum={commit} {url}/x.git /x", "has commit"),
    ("ADD {url}/x.git?depth=1 /x", "'depth=1' is not supported"),
    ("ADD {url}/none /x", "404"),
]

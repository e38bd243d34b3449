#!/bin/bash
# Starts a member. One member must found the cluster: db1 at the first start, and after a stop
# of all members the one that stopped last.
set -eu
state=/var/lib/mysql/grastate.dat

is_founder() {
    for peer in db1 db2 db3; do
        if timeout 3 bash -c "</dev/tcp/$peer/3306" 2>/dev/null; then return 1; fi
    done
    if [ -e $state ]; then grep -q 'safe_to_bootstrap: 1' $state; else [ "$HOSTNAME" = db1 ]; fi
}

if is_founder; then set -- "$@" --wsrep-new-cluster; fi
exec docker-entrypoint.sh "$@" --wsrep-node-address="$HOSTNAME"

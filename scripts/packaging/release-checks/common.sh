# Sourced by the checks beside it. scripts/packaging/check-release runs the checks in /check of a tree that it throws away.
# shellcheck shell=bash

set -euo pipefail
[ -d /check/dist ] || { echo "$0 changes the system; run scripts/packaging/check-release instead" >&2 && exit 1; }
cd /check
trap 'echo "FAILED in line $LINENO of $0: $BASH_COMMAND" >&2' ERR
export DEBIAN_FRONTEND=noninteractive PIP_NO_INDEX=1 PIP_FIND_LINKS=/check/requirements

passed() { echo "ok: $*"; }

install_packages() { apt-get install --yes -qq --no-install-recommends "$@" >/dev/null; }

# eventually COMMAND...: waits until the command succeeds.
eventually() {
    local deadline=$((SECONDS + 180))
    until "$@"; do
        [ $SECONDS -lt $deadline ] || return 1
        sleep 0.2
    done
}

# says TEXT COMMAND...: the command must succeed, and print the text.
says() {
    local said
    if said=$("${@:2}" 2>&1) && [[ $said == *"$1"* ]]; then return; fi
    printf "'%s' must succeed and print '%s', but it prints:\n%s\n" "${*:2}" "$1" "$said" >&2
    return 1
}

# refuses TEXT COMMAND...: the command must fail, and print the text.
refuses() {
    local said
    if ! said=$("${@:2}" 2>&1) && [[ $said == *"$1"* ]]; then
        echo "$said"
        return
    fi
    printf "'%s' must fail and print '%s', but it prints:\n%s\n" "${*:2}" "$1" "$said" >&2
    return 1
}

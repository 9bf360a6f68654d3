# Sourced by the scripts beside it: their common options, and changes that are checked before any of them is made.
# shellcheck shell=bash

# shellcheck disable=SC2034 # the scripts use these
{
    tree=$(cd "$(dirname "${BASH_SOURCE[0]}")/../kubernetes" && pwd)
    readonly NODE_LABEL=aft/sidecar
    readonly SIDECAR_PODS=app.kubernetes.io/name=aft-sidecar
    readonly EXECUTOR_PODS=aft/executor=true
    readonly PODS_WITH_OWN_SIDECAR="aft/role=sidecar,app.kubernetes.io/name!=aft-sidecar"
    readonly NOT_ENDED='status.phase!=Succeeded,status.phase!=Failed'
    # The kinds of objects that `create` makes in the namespace, without the optional service monitor.
    readonly KINDS=(serviceaccounts configmaps secrets services daemonsets.apps deployments.apps
        poddisruptionbudgets.policy networkpolicies.networking.k8s.io)
    readonly MONITORS=servicemonitors.monitoring.coreos.com
    readonly PRIORITIES=priorityclasses.scheduling.k8s.io
}
namespace=aft
context=
timeout_s=600
is_dry_run=false
nodes=()
# "check" while `carry_out` tries a plan, and "apply" while it makes the changes.
phase=check

fail() {
    printf '%s: %s\n' "${0##*/}" "$1" >&2
    exit "${2:-1}"
}

misused() { fail "$1; see ${0##*/} --help" 64; }

# parse_arguments ARGUMENT...: options in the array `own_options` take a value, which goes to the array `given`.
declare -A given=()
own_options=()
parse_arguments() {
    while [ $# -gt 0 ]; do
        case $1 in
            --help | -h) print_help ;;
            --dry-run) is_dry_run=true ;;
            -*)
                [[ " --namespace --context --timeout ${own_options[*]} " == *" $1 "* ]] || misused "$1 is not an option"
                [[ ${2:-} == [!-]* ]] || misused "$1 needs a value"
                given[$1]=$2
                shift
                ;;
            *) nodes+=("$1") ;;
        esac
        shift
    done
    namespace=${given[--namespace]:-$namespace}
    context=${given[--context]:-}
    timeout_s=${given[--timeout]:-$timeout_s}
    [[ $namespace =~ ^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$ ]] ||
        misused "'$namespace' is not the name of a namespace: use small letters, digits and dashes"
    [[ $timeout_s =~ ^[1-9][0-9]{0,5}$ ]] || misused "--timeout takes seconds, and not '$timeout_s'"
    command -v kubectl >/dev/null || fail "kubectl is not installed; on Debian: apt-get install kubernetes-client"
}

print_help() {
    usage
    cat <<'END'

Options of all scripts:
  --dry-run          print the changes, make none, and stop at the first one that is not allowed
  --namespace NAME   namespace of aft (default: aft)
  --context NAME     context of kubectl (default: the current one)
  --timeout SECONDS  longest wait for pods (default: 600)
END
    exit 0
}

kube() { kubectl ${context:+--context "$context"} --namespace "$namespace" "$@"; }

# ask ARGUMENT...: a question to the cluster. A failure ends the script, also in `name=$(ask ...)`.
ask() {
    kube --request-timeout 30s "$@" ||
        fail "cannot ask the cluster (kubectl $*); check the context and your rights"
}

# exists KIND NAME
exists() {
    local found
    found=$(ask get "$1" "$2" --ignore-not-found --output name) || exit
    [ -n "$found" ]
}

has_monitors() {
    local found
    found=$(ask api-resources --api-group "${MONITORS#*.}" --output name) || exit
    [[ $found == *"$MONITORS"* ]]
}

require_installed() {
    exists daemonsets.apps aft-sidecar ||
        fail "aft is not in the namespace $namespace; run cluster/scripts/create, or give another --namespace"
}

# Whether the overlay cloudburst is installed. While it is only partly so, its config map exists without the sidecars.
has_cloudburst() {
    local kind found label='jsonpath={.metadata.name}={.metadata.labels.aft/overlay}'
    for kind in daemonsets.apps configmaps; do
        found=$(ask get "$kind" aft-sidecar --ignore-not-found --output "$label") || exit
        if [ -n "$found" ]; then break; fi
    done
    [ "$found" = aft-sidecar=cloudburst ]
}

refuse_cloudburst() {
    if has_cloudburst; then
        fail "the sidecars follow Cloudburst's function and GPU nodes, so nothing was changed; add or remove such a node with Hydro's tools"
    fi
}

require_nodes() {
    local node
    for node in "${nodes[@]}"; do
        exists nodes "$node" || fail "the cluster has no node '$node'; kubectl get nodes lists the nodes"
    done
}

# may VERB KIND[/SUBRESOURCE]
may() {
    local answer what=("${2%%/*}")
    if [[ $2 == */* ]]; then what+=(--subresource "${2#*/}"); fi
    # The status is 1 for "no" and for a failure, so only the text tells them apart.
    answer=$(kube --request-timeout 30s auth can-i "$1" "${what[@]}" 2>&1) || true
    if grep -qx yes <<<"$answer"; then return; fi
    grep -qE '^no( |$)' <<<"$answer" || fail "cannot ask the cluster for your rights: $answer"
    return 1
}

# needs VERB KIND...: the next change needs these rights.
needs() {
    local verb=$1 kind
    shift
    [ "$phase" = check ] || return 0
    for kind in "$@"; do
        may "$verb" "$kind" ||
            fail "you may not $verb $kind (namespace $namespace), so nothing was changed; ask for this right"
    done
}

# joined WORD...: with commas.
joined() { (IFS=, && echo "$*"); }

# await_end OPTION...: waits until no pod matches. `kubectl wait` fails if the pods are gone before it looks.
await_end() {
    local deadline=$((SECONDS + timeout_s)) pods
    while true; do
        pods=$(ask get pods "$@" --output name) || exit
        if [ -z "$pods" ]; then return; fi
        [ $SECONDS -lt $deadline ] || break
        sleep 1
    done
    echo "These pods have not ended. If the machine of one is off, run kubectl delete node for it:" >&2
    ask get pods "$@" --output 'jsonpath={range .items[*]}  {.metadata.name} on the node {.spec.nodeName}{"\n"}{end}' >&2
    return 1
}

# change DESCRIPTION COMMAND...: one step of a plan.
change() {
    local description=$1
    shift
    if [ "$phase" = check ]; then
        if $is_dry_run; then echo "would $description"; fi
        return
    fi
    echo "== $description"
    "$@" || fail "could not $description; the steps before were made, and the script can run again"
}

# carry_out PLAN [ANNOUNCEMENT]: calls the plan once to check all rights, and again to make the changes.
carry_out() {
    "$1"
    if [ $# -gt 1 ]; then "$2"; fi
    if $is_dry_run; then return; fi
    phase=apply
    "$1"
}

# Adds the nodes of the command line to a plan.
plan_new_nodes() {
    local node
    needs patch nodes
    for node in "${nodes[@]}"; do
        change "start a sidecar on the node $node" kube label nodes "$node" --overwrite "$NODE_LABEL=enabled"
    done
    for node in "${nodes[@]}"; do
        change "wait until the sidecar on $node is ready" await_sidecar "$node"
    done
}

# `kubectl wait` fails while the pod does not exist yet, and `rollout status` does not wait for it.
await_sidecar() {
    local deadline=$((SECONDS + timeout_s)) ready pod
    while true; do
        ready=$(sidecars_on "$1" 'jsonpath={.items[*].status.containerStatuses[*].ready}') || exit
        if [ "$ready" = true ]; then return; fi
        [ $SECONDS -lt $deadline ] || break
        sleep 1
    done
    pod=$(sidecars_on "$1" name) || exit
    if [ -z "$pod" ]; then
        echo "The node $1 has no sidecar pod. See: kubectl --namespace $namespace describe daemonset aft-sidecar" >&2
    else
        echo "The end of the log of $pod:" >&2
        kube --request-timeout 30s logs "${pod%%$'\n'*}" --container sidecar --tail 10 >&2 || true
    fi
    return 1
}

# sidecars_on NODE FORMAT
sidecars_on() { ask get pods --selector "$SIDECAR_PODS" --field-selector "spec.nodeName=$1" --output "$2"; }

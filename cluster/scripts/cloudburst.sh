# Sourced after common.sh: the steps that change the DaemonSets of a Cloudburst that Hydro has deployed.
# shellcheck shell=bash disable=SC2154 # common.sh and the scripts set the other variables
#
# Cloudburst is stopped as a whole while it changes. In a rolling update, executors with and without the adapter would
# run together, and a commit hides each direct write of its key. The cache and the sidecar also need the same port,
# and the executors and schedulers of two releases cannot work together.
#
# Each step is one patch, and what a later step must know is in that DaemonSet. So after an interruption, either
# script can continue from what it finds.

# shellcheck source=cluster/scripts/cloudburst-nodes.sh
. "$(dirname "${BASH_SOURCE[0]}")/cloudburst-nodes.sh"

readonly HYDRO_NAMESPACE=default
# No node has this label, so a DaemonSet that selects it has no pods.
readonly STOPPED=aft/stopped
readonly POD=.spec.template.spec
# shellcheck disable=SC2034 # the files that source this one use them
readonly CACHE=cache-container ANNA_SERVICE=aft-anna KEY_SECRET=aft-cluster-key SIDECAR_SETS=(function-nodes gpu-nodes) \
    SAVED_ROUTING='{.metadata.annotations.aft/routing-address}'
readonly ADAPTER=aft-adapter
# Cloudburst's DaemonSets, in the order in which they start.
daemon_sets=()

# in_hydro COMMAND...: runs a function of common.sh in Cloudburst's namespace.
in_hydro() { namespace=$HYDRO_NAMESPACE "$@"; }

# field DAEMON_SET JSONPATH
field() { in_hydro ask get daemonsets.apps "$1" --output "jsonpath=$2"; }

# patch_daemon_set DAEMON_SET PATCH [OPTION...]
patch_daemon_set() { in_hydro kube patch daemonsets.apps "$1" --patch "$2" "${@:3}"; }

find_daemon_sets() {
    local name
    for name in scheduler-nodes function-nodes gpu-nodes; do
        if in_hydro exists daemonsets.apps "$name"; then daemon_sets+=("$name"); fi
    done
}

# Prints anna, redis or postgres, and nothing before the installation.
installed_storage() { ask get configmaps aft-sidecar --ignore-not-found --output 'jsonpath={.data.AFT_STORAGE}'; }

# Runs a check once for the schedulers, and once for all DaemonSets of executors, because calls need one pod of each kind.
for_each_kind() {
    local name schedulers=() executors=()
    for name in "${daemon_sets[@]}"; do
        if [ "$name" = scheduler-nodes ]; then schedulers+=("$name"); else executors+=("$name"); fi
    done
    if [ ${#schedulers[@]} -gt 0 ]; then "$1" "${schedulers[@]}" || return; fi
    if [ ${#executors[@]} -gt 0 ]; then "$1" "${executors[@]}"; fi
}

# has DAEMON_SET JSONPATH
has() {
    local found
    found=$(field "$@") || exit
    [ -n "$found" ]
}

is_patched() { has "$1" "{$POD.initContainers[?(@.name==\"$ADAPTER\")].name}"; }
is_stopped() { has "$1" "{$POD.nodeSelector.$STOPPED}"; }

# containers_with DAEMON_SET VARIABLE: a line "CONTAINER VALUE" for each container that sets the variable.
containers_with() {
    local rows
    rows=$(field "$1" "{range $POD.containers[*]}{.name} {.env[?(@.name==\"$2\")].value}{\"\\n\"}{end}") || exit
    awk 'NF > 1' <<<"$rows"
}

# has_our_probe DAEMON_SET CONTAINER: each patch sets one of these variables together with the readiness probe.
has_our_probe() {
    local variable paths=
    for variable in ADAPTER_READY_FILE AFT_CLUSTER_KEY ADAPTER_LOG_STDERR; do
        paths+="{$POD.containers[?(@.name==\"$2\")].env[?(@.name==\"$variable\")].value}"
    done
    has "$1" "$paths"
}

# had_sidecar DAEMON_SET: on Redis and PostgreSQL, 0.9.0 has given the schedulers this volume for a sidecar's sockets.
had_sidecar() { has "$1" "{$POD.volumes[?(@.name==\"aft-requests\")].name}"; }

# pods_of DAEMON_SET...: a selector.
pods_of() { echo "role in ($(joined "${@%-nodes}"))"; }

# missing_pods DAEMON_SET: prints nothing if all pods are up to date and ready.
missing_pods() {
    local state generation seen wanted updated ready
    local counts='{.status.desiredNumberScheduled},{.status.updatedNumberScheduled},{.status.numberReady}'
    state=$(field "$1" "{.metadata.generation},{.status.observedGeneration},$counts") || exit
    IFS=, read -r generation seen wanted updated ready <<<"$state"
    if [ "$generation" != "$seen" ] || [ "${updated:-0}" != "$wanted" ]; then
        echo "its pods are being replaced"
    elif [ "$ready" != "$wanted" ]; then
        echo "$ready of $wanted pods are ready"
    fi
}

await_pods() {
    local deadline=$((SECONDS + timeout_s)) missing name
    while true; do
        missing=$(missing_pods "$1") || exit
        if [ -z "$missing" ]; then return; fi
        [ $SECONDS -lt $deadline ] || break
        sleep 1
    done
    echo "$1: $missing. See: kubectl --namespace $HYDRO_NAMESPACE describe pods --selector '$(pods_of "$1")'" >&2
    # Schedulers and executors get ready only together, so the cause may be in the pods of another DaemonSet.
    for name in "${daemon_sets[@]}"; do show_unready_pods "$name"; done
    return 1
}

# show_unready_pods DAEMON_SET: names them, and prints the last lines of one container.
show_unready_pods() {
    local rows pod node container
    local format='jsonpath={range .items[*]}{.metadata.name} {.spec.nodeName} {.status.containerStatuses[?(@.ready==false)].name}{"\n"}{end}'
    rows=$(in_hydro ask get pods --selector "$(pods_of "$1")" --output "$format" | awk 'NF > 2') || exit
    if [ -z "$rows" ]; then return; fi
    while read -r pod node container; do echo "Not ready in $pod on the node $node: $container"; done <<<"$rows" >&2
    read -r pod _ container _ <<<"$rows"
    echo "The end of the log of $container in $pod:" >&2
    in_hydro kube --request-timeout 30s logs "$pod" --container "$container" --tail 10 >&2 || true
}

# announce_restart DAEMON_SET...
announce_restart() {
    cat <<END
This stops and restarts all pods of these DaemonSets in the namespace $HYDRO_NAMESPACE: $*.
The calls that have not ended are lost. If the script fails or is interrupted in between,
Cloudburst stays stopped until you run cluster/scripts/create or cluster/scripts/delete again.
END
}

# stop_patch VALUE: the value null ends the stop.
stop_patch() { printf '{"spec":{"template":{"spec":{"nodeSelector":{"%s":%s}}}}}' "$STOPPED" "$1"; }

# plan_stop DAEMON_SET...
plan_stop() {
    local name
    in_hydro needs patch daemonsets.apps
    for name in "$@"; do
        change "stop the pods of $name" patch_daemon_set "$name" "$(stop_patch '"true"')"
    done
    change "wait until these pods have ended" \
        in_hydro await_end --selector "$(pods_of "$@")" --field-selector "$NOT_ENDED"
}

# plan_start HOW DAEMON_SET...: applies the patches in the array `patches`, each of which also ends the stop.
declare -A patches=()
plan_start() {
    local how=$1 name
    shift
    in_hydro needs patch daemonsets.apps
    for name in "$@"; do
        change "start $name $how" patch_daemon_set "$name" "${patches[$name]}"
    done
}

plan_wait() {
    local name
    for name in "${daemon_sets[@]}"; do change "wait for the pods of $name" await_pods "$name"; done
}

plan_no_anna_service() {
    in_hydro exists services "$ANNA_SERVICE" || return 0
    in_hydro needs delete services
    change "delete the service $ANNA_SERVICE" in_hydro kube delete services "$ANNA_SERVICE" --ignore-not-found
}

# Lists Cloudburst's pods, and fails if they do not all run with the adapter.
show_cloudburst() {
    local name problem status=0
    find_daemon_sets
    if [ ${#daemon_sets[@]} -eq 0 ]; then
        echo "The namespace $HYDRO_NAMESPACE has no DaemonSets of Cloudburst."
        return 1
    fi
    in_hydro ask get pods --selector "$(pods_of "${daemon_sets[@]}")" --label-columns role --output wide
    for name in "${daemon_sets[@]}"; do
        if is_stopped "$name"; then
            problem="stopped; run cluster/scripts/create or cluster/scripts/delete again"
        elif ! is_patched "$name"; then
            problem="runs without the adapter; run cluster/scripts/create or cluster/scripts/delete again"
        else
            problem=$(missing_pods "$name") || exit
        fi
        echo "$name: ${problem:-ready, with the adapter}"
        if [ -n "$problem" ]; then status=1; fi
    done
    read_nodes
    find_unlisted_schedulers || status=1
    return $status
}

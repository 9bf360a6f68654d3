# Sourced by `delete` for the overlay cloudburst: gives Cloudburst its own commands and its cache back.
# shellcheck shell=bash disable=SC2154 # `delete` sets the other variables

# shellcheck source=cluster/scripts/cloudburst.sh
. "$(dirname "${BASH_SOURCE[0]}")/cloudburst.sh"

readonly ANNA_CONFIG=/hydro/anna/conf/anna-config.yml
readonly CACHE_CONFIG=/hydro/anna-cache/conf/anna-config.yml
# The cache starts as soon as the file exists, and appends to it. So the file must appear whole, and only once.
# shellcheck disable=SC2016 # for the shell in the container
readonly WRITE_ONCE='test -f "$1" || { mkdir -p "${1%/*}" && printf "%s\n" "$2" >"$1.new" && mv "$1.new" "$1"; }'
# The DaemonSets that have the adapter, and those that have it or are stopped.
patched=()
changed=()
storage=

# deletions KEY VALUE...: the items of a patch that remove these items of a list.
deletions() { printf "{$1: %s, \$patch: delete}, " "${@:2}"; }

# container_without_adapter DAEMON_SET CONTAINER ROUTING_ADDRESS: removes what the patch has added to a container.
container_without_adapter() {
    local probe variables mounts=("/$ADAPTER") names=(BASH_ENV ADAPTER_{OPTIONS,LOG_STDERR,READY_FILE})
    if [ "$1" = scheduler-nodes ]; then
        names+=(AFT_BIN AFT_CLUSTER_KEY)
        mounts+=("/$KEY_SECRET")
        if had_sidecar "$1"; then mounts+=(/requests); fi
    fi
    variables=$(deletions name "${names[@]}")
    if [ -n "$3" ]; then variables+="{name: ROUTE_ADDR, value: \"$3\"}"; fi
    printf '        - name: %s\n          env: [%s]\n          volumeMounts: [%s]\n' "$2" "$variables" \
        "$(deletions mountPath "${mounts[@]}")"
    has_our_probe "$1" "$2" || return 0
    probe=$(field "$1" "{.metadata.annotations.aft/probe-$2}") || exit
    if [ -n "$probe" ]; then probe="{\$patch: replace, ${probe#\{}"; fi
    echo "          readinessProbe: ${probe:-null}"
}

# Undoes only what `create` has changed, so that later changes by the operator stay.
reverse_patch() {
    local name=$1 all adapted cache host_path position container names routing
    all=$(field "$name" "{$POD.containers[*].name}") || exit
    adapted=$(containers_with "$name" BASH_ENV) || exit
    cache=$(field "$name" '{.metadata.annotations.aft/cache}') || exit
    routing=$(field "$name" "$SAVED_ROUTING") || exit
    read -r -a names <<<"$all"
    if [ -n "$cache" ]; then
        host_path=$(field "$name" '{.metadata.annotations.aft/ipc}') || exit
        position=$(field "$name" '{.metadata.annotations.aft/cache-position}') || exit
        [[ $position =~ ^[0-9]+$ ]] || fail "the annotation aft/cache-position of $name is not a number"
        if [[ " $all " != *" $CACHE "* ]]; then names=("${names[@]:0:position}" "$CACHE" "${names[@]:position}"); fi
    elif [ "$name" != scheduler-nodes ]; then
        fail "$name has lost the annotation aft/cache, from which its cache is restored; create that DaemonSet anew from Hydro's manifest, and run this script again"
    fi
    cat <<END
metadata:
  annotations: {$(printf 'aft/%s: null, ' cache cache-position ipc routing-address "${names[@]/#/probe-}")}
spec:
  template:
    spec:
      nodeSelector: {$STOPPED: null}
      initContainers: [{name: $ADAPTER, \$patch: delete}]
      \$setElementOrder/containers: [$(printf '{name: %s}, ' "${names[@]}")]
      containers:
END
    for container in "${names[@]}"; do
        if [ "$container" = "$CACHE" ]; then
            echo "        - $cache"
        elif grep -q "^$container /$ADAPTER/" <<<"$adapted"; then
            container_without_adapter "$name" "$container" "$routing"
        fi
    done
    echo "      volumes:"
    echo "        - {name: $ADAPTER, \$patch: delete}"
    if [ "$name" = scheduler-nodes ]; then
        echo "        - {name: $KEY_SECRET, \$patch: delete}"
        echo "        - {name: aft-requests, \$patch: delete}"
    fi
    if [ -n "$cache" ]; then echo "        - {name: ipc, hostPath: {\$patch: replace, ${host_path#\{}}"; fi
}

# A new cache container waits for this file, which Hydro copies only into the pods of the nodes that it adds.
read_anna_config() {
    local file=${given[--anna-config]:-}
    if [ -n "$file" ]; then
        anna_config=$(cat "$file") || misused "--anna-config takes a readable file, and not '$file'"
    else
        anna_config=$(in_hydro kube exec management-pod -- cat "$ANNA_CONFIG" </dev/null) ||
            fail "cannot read $ANNA_CONFIG in management-pod, so nothing was changed; Cloudburst's caches need that file, so pass a copy with --anna-config"
    fi
    grep -q '^threads:' <<<"$anna_config" ||
        fail "${file:-$ANNA_CONFIG} has no section 'threads', so it is not Anna's configuration; nothing was changed"
}

configure_caches() {
    local pods pod status=0
    pods=$(in_hydro ask get pods --selector "$(pods_of function-nodes gpu-nodes)" --field-selector "$NOT_ENDED" \
        --output 'jsonpath={.items[*].metadata.name}') || exit
    for pod in $pods; do
        in_hydro kube exec "$pod" --container "$CACHE" -- sh -c "$WRITE_ONCE" sh "$CACHE_CONFIG" "$anna_config" </dev/null ||
            status=1
    done
    return $status
}

prepare_cloudburst() {
    local name
    find_daemon_sets
    for name in "${daemon_sets[@]}"; do
        if is_patched "$name"; then
            patched+=("$name")
            patches[$name]=$(reverse_patch "$name")
        elif is_stopped "$name"; then
            patches[$name]=$(stop_patch null)
        else
            continue
        fi
        changed+=("$name")
        in_hydro needs patch daemonsets.apps
        patch_daemon_set "$name" "${patches[$name]}" --dry-run=server >/dev/null ||
            fail "the cluster refuses the patch that restores $name, so nothing was changed"
    done
    read_nodes
    require_ready_nodes aft/role
    if [ ${#patched[@]} -gt 0 ]; then for_each_kind refuse_tainted_nodes; fi
    storage=$(installed_storage) || exit
    if [ ${#daemon_sets[@]} -gt 0 ]; then read_anna_config; fi
}

announce_cloudburst() {
    if [ ${#changed[@]} -gt 0 ]; then announce_restart "${changed[@]}"; fi
    echo "Cloudburst alone keeps its DAGs only in memory, so register them again afterwards."
    if [[ $storage == redis || $storage == postgres ]]; then
        echo "Cloudburst returns to Anna, and finds there only what it had before aft. All later data stays in $storage."
        return
    fi
    cat <<'END'
The data stays in Anna. Without aft, Cloudburst can read the keys that calls and clients have written, but its
writes to these keys are lost without an error. Before you send calls again, see docs/kubernetes.md#what-stays-in-anna.
END
}

# The executors end first, so that the sidecars can finish and publish the last commits.
plan_before_sidecars() {
    if [ ${#patched[@]} -gt 0 ]; then plan_stop "${patched[@]}"; fi
}

plan_after_sidecars() {
    plan_no_anna_service
    in_hydro needs delete secrets
    change "delete the schedulers' cluster key" in_hydro kube delete secrets "$KEY_SECRET" --ignore-not-found
    if [ ${#daemon_sets[@]} -eq 0 ]; then return; fi
    if [ ${#changed[@]} -gt 0 ]; then plan_start "without aft" "${changed[@]}"; fi
    plan_wait
    in_hydro needs create pods/exec
    change "copy Anna's configuration into each cache that waits for it" configure_caches
}

# Sourced by `create` for the overlays of Cloudburst: checks Cloudburst's DaemonSets, and makes their patches.
# shellcheck shell=bash disable=SC2154 # `create` sets the other variables

# shellcheck source=cluster/scripts/cloudburst.sh
. "$(dirname "${BASH_SOURCE[0]}")/cloudburst.sh"
# shellcheck source=cluster/scripts/cloudburst-store.sh
. "$(dirname "${BASH_SOURCE[0]}")/cloudburst-store.sh"
# shellcheck source=cluster/scripts/cloudburst-scheduler.sh
. "$(dirname "${BASH_SOURCE[0]}")/cloudburst-scheduler.sh"
# shellcheck source=cluster/scripts/cloudburst-trial.sh
. "$(dirname "${BASH_SOURCE[0]}")/cloudburst-trial.sh"

readonly PATCHES=$tree/overlays/cloudburst/patches
# The adapter's limit of 366 days.
readonly LIFETIME_MAX_S=31622400
restarts_cloudburst=false

check_adapter_settings() {
    local name value
    [ ${#nodes[@]} -eq 0 ] || misused "the overlay cloudburst takes no nodes, because each function and GPU node gets a sidecar"
    while IFS='=' read -r name value; do
        case $name in
            ADAPTER_FUTURE_LIFETIME)
                if ! [[ $value =~ ^[1-9][0-9]{0,7}$ ]] || [ "$value" -gt $LIFETIME_MAX_S ]; then
                    misused "$name in $settings takes seconds from 1 to $LIFETIME_MAX_S"
                fi
                ;;
            ADAPTER_SCHEDULER_OPTIONS | ADAPTER_EXECUTOR_OPTIONS)
                [[ $value =~ ^--[-A-Za-z0-9_./:=\ ]+$ ]] ||
                    misused "$name in $settings takes options with only letters, digits, spaces and -_./:="
                ;;
            *) misused "$settings sets $name, which is not in $tree/overlays/cloudburst/settings.env" ;;
        esac
    done < <(grep '^ADAPTER_' "$work/settings")
    check_store_settings
    check_scheduler_settings
}

# adapted_containers DAEMON_SET: the containers that its patch gives the adapter.
adapted_containers() { awk '/^        - name: / { name = $3 } /BASH_ENV/ { print name }' "$PATCHES/$1.yaml"; }

# An executor that the patch misses would run without transactions, and nothing would show that.
check_daemon_set() {
    local name=$1 role found wanted container
    role=$(field "$name" "{$POD.nodeSelector.role}")
    [ "$role" = "${name%-nodes}" ] || fail "$name does not select the nodes with role=${name%-nodes}, as Hydro's does"
    found=$(containers_with "$name" ROLE | awk '$2 == "executor" || $2 == "scheduler" { print $1 }' | sort | xargs)
    wanted=$(adapted_containers "$name" | sort | xargs)
    [ "$found" = "$wanted" ] ||
        fail "$name runs Cloudburst in the containers '$found', but the patch is for '$wanted'; adapt $PATCHES/$name.yaml"
    found=$(containers_with "$name" BASH_ENV | awk -v ours="/$ADAPTER/" 'index($2, ours) != 1 { print $1 }' | xargs)
    for container in $found; do
        [[ " $wanted " != *" $container "* ]] ||
            fail "the container $container of $name sets BASH_ENV, which the adapter needs for itself"
    done
}

# The annotations from which `delete` restores the cache. A DaemonSet that is already patched keeps those that it has.
saved_cache() {
    local name=$1 cache host_path names
    cache=$(field "$name" "{$POD.containers[?(@.name==\"$CACHE\")]}") || exit
    if [ -z "$cache" ]; then
        has "$name" '{.metadata.annotations.aft/cache}' || fail "$name has no container $CACHE, which the sidecar would replace"
        return
    fi
    host_path=$(field "$name" "{$POD.volumes[?(@.name==\"ipc\")].hostPath}") || exit
    [ -n "$host_path" ] || fail "$name has no hostPath volume named ipc, through which its executors would reach the sidecar"
    names=$(field "$name" "{$POD.containers[*].name}") || exit
    cat <<END
    aft/cache: |-
      $cache
    aft/cache-position: "$(wc -w <<<"${names%%"$CACHE"*}" | xargs)"
    aft/ipc: |-
      $host_path
END
}

# saved_probes DAEMON_SET: the annotations from which `delete` restores the operator's own readiness probes.
saved_probes() {
    local container probe
    has "$1" "{$POD.containers[*].readinessProbe}" || return 0
    for container in $(adapted_containers "$1"); do
        probe=$(field "$1" "{$POD.containers[?(@.name==\"$container\")].readinessProbe}") || exit
        if [ -n "$probe" ] && ! has_our_probe "$1" "$container"; then
            printf '    aft/probe-%s: |-\n      %s\n' "$container" "$probe"
        fi
    done
}

# annotations DAEMON_SET
annotations() {
    saved_probes "$1"
    if [ "$1" = scheduler-nodes ]; then routing_annotation; else saved_cache "$1"; fi
}

# adapter_options DAEMON_SET
adapter_options() {
    local options
    if [ "$1" = scheduler-nodes ]; then
        options=$(scheduler_options)
    else
        options=$(setting ADAPTER_EXECUTOR_OPTIONS)
    fi
    echo "${options% }"
}

# render_patch DAEMON_SET
render_patch() {
    local saved edits=
    saved=$(annotations "$1") || exit
    if [ -n "$saved" ]; then printf 'metadata:\n  annotations:\n%s\n' "$saved"; fi
    if [ "$1" = scheduler-nodes ]; then edits=$(scheduler_edits) || exit; fi
    sed -e '/^ *#/d' -e "$edits" -e "s|image: aft-sidecar:.*|image: \"$image\"|" \
        -e "s|\(ADAPTER_OPTIONS, value: \)\".*\"|\1\"$(adapter_options "$1")\"|" "$PATCHES/$1.yaml"
    echo "      nodeSelector: {$STOPPED: null}"
}

check_nodes() {
    local memory unlisted
    read_nodes
    require_ready_nodes "$SIDECAR_PODS" "$(nodes_of "${daemon_sets[@]}" "${SIDECAR_SETS[@]}")"
    for_each_kind require_nodes_for
    unlisted=$(find_unlisted_schedulers) || fail "nothing was changed, because $unlisted"
    if $restarts_cloudburst; then for_each_kind refuse_tainted_nodes; fi
    memory=$(rendered_field DaemonSet "{$POD.containers[?(@.name==\"sidecar\")].resources.requests.memory}")
    require_memory "$memory" "${SIDECAR_SETS[@]}"
}

# The API server tries each patch, so one that it refuses changes nothing, and one without effect restarts nothing.
prepare_cloudburst() {
    local name before after
    find_daemon_sets
    for name in scheduler-nodes function-nodes; do
        [[ " ${daemon_sets[*]} " == *" $name "* ]] ||
            fail "the namespace $HYDRO_NAMESPACE has no DaemonSet $name; deploy Cloudburst first, or check the context"
    done
    in_hydro needs patch daemonsets.apps
    refuse_other_store
    for name in "${daemon_sets[@]}"; do
        check_daemon_set "$name"
        patches[$name]=$(render_patch "$name")
        before=$(field "$name" '{.spec.template}')
        after=$(patch_daemon_set "$name" "${patches[$name]}" --dry-run=server --output 'jsonpath={.spec.template}') ||
            fail "the cluster refuses the patch of $name, so nothing was changed"
        if [ "$before" != "$after" ]; then restarts_cloudburst=true; fi
    done
    check_nodes
    prepare_trials
}

announce_cloudburst() {
    if $restarts_cloudburst; then
        announce_restart "${daemon_sets[@]}"
        echo "Afterwards, register those DAGs again that you have registered without aft, or with its release 0.9.0 or older."
        clients_use_anna || echo "Clients must run inside of the Kubernetes cluster, see docs/kubernetes.md#where-clients-connect."
    else
        echo "Cloudburst's executors and schedulers keep running."
    fi
    if $is_installed; then
        echo "The sidecars restart one after the other."
        return
    fi
    if [ "$storage" != anna ]; then
        echo "Cloudburst leaves Anna, and takes no data along."
        return
    fi
    echo "Once a call or a client has written a key, Cloudburst without aft can read that key, but no longer overwrite it."
    if [ "$(setting AFT_ANNA_ISOLATION)" != false ]; then echo "Anna keeps the isolation levels permanently."; fi
}

# The manager starts first, so that an image that the cluster cannot pull leaves Cloudburst running.
plan_before_sidecars() {
    plan_trials
    plan_anna_service
    if ! $restarts_cloudburst; then
        plan_cluster_key
        return
    fi
    change "apply all but the sidecars, with the image $image" apply --filename "$work/objects" --selector 'aft/role!=sidecar'
    change "wait until the manager runs this image" kube rollout status deployment/aft-manager --timeout "${timeout_s}s"
    plan_cluster_key
    plan_stop "${daemon_sets[@]}"
}

# has_ready_pod DAEMON_SET...: a DaemonSet without pods counts as ready.
has_ready_pod() {
    local name ready
    for name in "$@"; do
        ready=$(field "$name" '{.status.numberReady}') || exit
        if [ "${ready:-0}" -gt 0 ]; then return; fi
    done
    echo "No pod of $* runs. Check the label role and the taints of your nodes." >&2
    return 1
}

plan_after_sidecars() {
    if ! $is_installed; then
        change "wait for the sidecars" kube rollout status daemonset/aft-sidecar --timeout "${timeout_s}s"
    fi
    if $restarts_cloudburst; then plan_start "with the adapter" "${daemon_sets[@]}"; fi
    if clients_use_anna; then plan_no_anna_service; fi
    plan_wait
    change "find a scheduler and an executor that are ready" for_each_kind has_ready_pod
}

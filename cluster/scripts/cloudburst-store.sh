# Sourced by cloudburst-create.sh: keeps Cloudburst on one store, and routes it to its schedulers if that store is not Anna.
# shellcheck shell=bash disable=SC2154 # `create` sets the other variables

storage=anna
if [ "$store" != cloudburst ]; then storage=${store#cloudburst-}; fi

# overlay_for STORAGE
overlay_for() { if [ "$1" = anna ]; then echo cloudburst; else echo "cloudburst-$1"; fi; }

# The settings override the overlay, but the patches and the nodes of the sidecars would not follow them.
check_store_settings() {
    local chosen
    chosen=$(setting AFT_STORAGE)
    [[ -z $chosen || ${chosen,,} == "$storage" ]] ||
        misused "AFT_STORAGE in $settings contradicts --store $store; remove that line, and choose --store cloudburst, cloudburst-redis or cloudburst-postgres"
    [[ $storage != anna || " $(setting ADAPTER_SCHEDULER_OPTIONS) " != *" --serve-anna "* ]] ||
        misused "--serve-anna in $settings needs another store than Anna; remove it, and choose --store cloudburst-redis or cloudburst-postgres"
}

# installed_setting NAME: the value that the installed sidecars have.
installed_setting() {
    local value
    value=$(ask get secrets aft-store --ignore-not-found --output "jsonpath={.data.$1}") || exit
    if [ -n "$value" ]; then
        base64 -d <<<"$value"
    else
        ask get configmaps aft-sidecar --ignore-not-found --output "jsonpath={.data.$1}"
    fi
}

# wanted_setting NAME: the value that they would get.
wanted_setting() {
    local value
    value=$(setting "$1")
    if [ -n "$value" ]; then echo "$value"; else rendered_field ConfigMap "{.data.$1}"; fi
}

# Filters URLs down to their hosts, ports and databases, because a new password or TLS leads to the same data.
servers_only() { sed -E -e 's#[a-z]+://([^/]*@)?##g' -e 's#\?.*##'; }

# While the sidecars restart, some would commit to each store, and the new one would lack the functions and the data.
refuse_other_store() {
    local installed wanted name names=()
    local remedy="so nothing was changed; to switch the store, run cluster/scripts/delete first, and see docs/kubernetes.md#switch-the-store"
    installed=$(installed_storage) || exit
    [[ -z $installed || $installed == "$storage" ]] ||
        fail "aft is installed with --store $(overlay_for "$installed"), $remedy"
    # Until Cloudburst has run on a store, a wrong address can simply be corrected.
    if [[ -z $installed || $storage == anna ]] || ! is_patched scheduler-nodes; then return; fi
    if [ "$storage" = redis ]; then names=(AFT_REDIS_{URL,SENTINEL,PREFIX}); else names=(AFT_POSTGRES_{URL,SCHEMA}); fi
    for name in "${names[@]}"; do
        installed=$(installed_setting "$name") || exit
        wanted=$(wanted_setting "$name") || exit
        if [[ $name == *_URL ]]; then
            installed=$(printf '%s\n' "$installed" | servers_only)
            wanted=$(printf '%s\n' "$wanted" | servers_only)
        fi
        [ "$installed" = "$wanted" ] || fail "$name in $settings leads to other data than Cloudburst has now, $remedy"
    done
}

# Prints nothing while the service does not exist. Its name would not do: Hydro's pods have the DNS of their nodes.
routing_address() {
    in_hydro ask get services "$ANNA_SERVICE" --ignore-not-found --output 'jsonpath={.spec.clusterIP}'
}

# The annotation from which `delete` restores the routing address. A DaemonSet that has it keeps it.
saved_routing_address() {
    local address mounts
    if has scheduler-nodes '{.metadata.annotations.aft/routing-address}'; then return; fi
    address=$(containers_with scheduler-nodes ROUTE_ADDR | awk '{ print $2; exit }') || exit
    [ -n "$address" ] || fail "scheduler-nodes has no value for ROUTE_ADDR, through which its clients would find the store"
    mounts=$(field scheduler-nodes "{$POD.containers[*].volumeMounts[*].mountPath}") || exit
    [[ " $mounts " != *" /requests "* ]] || fail "scheduler-nodes mounts /requests, which its sidecar needs for itself"
    echo "    aft/routing-address: \"$address\""
}

# Kubernetes chooses the address of the service, so the patch of the schedulers is complete only now.
create_anna_service() {
    in_hydro apply --filename "$tree/overlays/cloudburst/anna-service" || return
    # shellcheck disable=SC2034 # plan_start applies it
    patches[scheduler-nodes]=$(render_patch scheduler-nodes) || exit
}

plan_anna_service() {
    if [ "$storage" = anna ]; then return; fi
    in_hydro needs create services
    in_hydro needs patch services
    change "apply the service $ANNA_SERVICE, at which the schedulers answer in place of Anna" create_anna_service
}

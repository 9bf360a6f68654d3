# Sourced by cloudburst-create.sh: gives the schedulers the cluster key, their probe, and the address for Anna's clients.
# shellcheck shell=bash disable=SC2154 # `create` sets the other variables

# The kubelet shares the network of the scheduler, so its probe needs no port that other machines can reach.
readonly DEFAULT_ADMIN=127.0.0.1:5013

clients_use_anna() { [[ " $(setting ADAPTER_SCHEDULER_OPTIONS) " == *" --clients-use-anna "* ]]; }

# Prints the IP:PORT of the operator's --admin, or nothing.
chosen_admin() { setting ADAPTER_SCHEDULER_OPTIONS | sed -nE 's/^(.* )?--admin[ =]+([^ ]+).*/\2/p'; }

check_scheduler_settings() {
    [[ $(chosen_admin) =~ ^([0-9.]+:[1-9][0-9]{0,4})?$ ]] ||
        misused "--admin in $settings takes an IPv4 address and a port, such as 0.0.0.0:5013"
    if [ "$storage" != anna ] && clients_use_anna; then
        misused "--clients-use-anna in $settings needs Anna as the store; remove it, or choose --store cloudburst"
    fi
}

scheduler_options() {
    local options
    options="--future-lifetime $(setting ADAPTER_FUTURE_LIFETIME)"
    if ! clients_use_anna; then options+=" --serve-anna"; fi
    if [ -z "$(chosen_admin)" ]; then options+=" --admin $DEFAULT_ADMIN"; fi
    echo "$options $(setting ADAPTER_SCHEDULER_OPTIONS)"
}

# The annotation from which `delete` restores the routing address. It exists while the schedulers name their service.
routing_annotation() {
    local address
    if clients_use_anna; then
        echo "    aft/routing-address: null"
        return
    fi
    if has scheduler-nodes "$SAVED_ROUTING"; then return; fi
    address=$(containers_with scheduler-nodes ROUTE_ADDR | awk '{ print $2; exit }') || exit
    [ -n "$address" ] || fail "scheduler-nodes has no value for ROUTE_ADDR, through which its clients would find the store"
    echo "    aft/routing-address: \"$address\""
}

# Prints nothing if ROUTE_ADDR is to keep its value, and while the service does not exist.
new_routing_address() {
    if clients_use_anna; then
        field scheduler-nodes "$SAVED_ROUTING"
    else
        # The service's name would not do, because Hydro's pods have the DNS of their nodes.
        in_hydro ask get services "$ANNA_SERVICE" --ignore-not-found --output 'jsonpath={.spec.clusterIP}'
    fi
}

# Prints a script for sed that completes the patch of the schedulers.
scheduler_edits() {
    local address admin
    address=$(new_routing_address) || exit
    if clients_use_anna && [ -z "$address" ]; then echo '/# if the address changes$/d'; fi
    if ! had_sidecar scheduler-nodes; then echo '/# if it had a sidecar$/d'; fi
    admin=$(chosen_admin)
    admin=${admin:-$DEFAULT_ADMIN}
    admin=${admin/#0.0.0.0:/127.0.0.1:}
    echo "s/ROUTING_ADDRESS/$address/; s/ADMIN_IP/${admin%:*}/; s/ADMIN_PORT/${admin#*:}/"
}

# Kubernetes chooses the address of the service, so the patch of the schedulers is complete only now.
create_anna_service() {
    in_hydro apply --filename "$tree/overlays/cloudburst/anna-service" || return
    # shellcheck disable=SC2034 # plan_start applies it
    patches[scheduler-nodes]=$(render_patch scheduler-nodes) || exit
}

plan_anna_service() {
    if clients_use_anna; then return; fi
    in_hydro needs create services
    in_hydro needs patch services
    change "apply the service $ANNA_SERVICE, at which the schedulers answer Anna's protocol" create_anna_service
}

# A pod mounts only the secrets of its own namespace.
copy_cluster_key() {
    local folder=$work/key-copy
    mkdir "$folder"
    ask get secrets "$KEY_SECRET" --output 'jsonpath={.data.cluster\.pem}' | base64 -d >"$work/copied.pem" || return
    kubectl create secret generic "$KEY_SECRET" --from-file=cluster.pem="$work/copied.pem" --dry-run=client --output yaml \
        >"$folder/secret.yaml" || return
    in_hydro apply --filename "$folder"
}

plan_cluster_key() {
    if [ "$namespace" = "$HYDRO_NAMESPACE" ]; then return; fi
    in_hydro needs create secrets
    in_hydro needs patch secrets
    change "copy the cluster key into the namespace $HYDRO_NAMESPACE, for the schedulers" copy_cluster_key
}

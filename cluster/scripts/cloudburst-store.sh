# Sourced by cloudburst-create.sh: keeps Cloudburst on one store.
# shellcheck shell=bash disable=SC2154 # `create` sets the other variables

storage=anna
if [ "$store" != cloudburst ]; then storage=${store#cloudburst-}; fi

# overlay_for STORAGE
overlay_for() { if [ "$1" = anna ]; then echo cloudburst; else echo "cloudburst-$1"; fi; }

# The settings override the overlay, but the checks of this script would not follow them.
check_store_settings() {
    local chosen
    chosen=$(setting AFT_STORAGE)
    [[ -z $chosen || ${chosen,,} == "$storage" ]] ||
        misused "AFT_STORAGE in $settings contradicts --store $store; remove that line, and choose --store cloudburst, cloudburst-redis or cloudburst-postgres"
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

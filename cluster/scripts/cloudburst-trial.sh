# Sourced by cloudburst-create.sh: tries the image, the settings and the store in short-lived pods, while Cloudburst still runs.
# shellcheck shell=bash disable=SC2154 # `create` sets the other variables
#
# These pods have their own copies of the settings, so a running sidecar that restarts never gets settings that have failed.

readonly TRIAL=aft/trial
readonly TRIAL_ROWS='jsonpath={range .items[*]}{.status.phase} {.spec.nodeName}{"\n"}{end}'
readonly TRIAL_REASONS='jsonpath={range .items[?(@.status.phase!="Succeeded")]}On the node {.spec.nodeName}: {.status.phase} {.status.message}{.status..state.waiting.message}{"\n"}{.status..state.terminated.message}{end}'
# Only the status 2 means a wrong option. An image may start Python by another name, or get its libraries later.
# shellcheck disable=SC2016 # for the shell in the container
readonly CHECK_OPTIONS='PYTHONPATH=/aft-adapter${PYTHONPATH:+:$PYTHONPATH} python3.6 -m aft_cloudburst check "$@" 2>/aft-adapter/said; [ $? != 2 ] || { tail -n 1 /aft-adapter/said; exit 2; }'
readonly CHECK_BINARY='/aft-adapter/aft --version || exit'

# The secret of an earlier --clients stays as it is, so the pods use it, too.
as_trial() { sed -E "s/^( *(name|secretName)): aft-(sidecar|store${clients:+|clients})$/\1: aft-trial-\3/"; }

# trial_pod NAME: all of a pod but its specification.
trial_pod() {
    cat <<END
---
apiVersion: v1
kind: Pod
metadata:
  name: $1
  labels: {$TRIAL: "true"}
END
}

# The sidecar's own pod, with all that the operator has added to it, but without what needs the other objects of aft.
render_sidecar_trials() {
    local folder=$work/trial-sidecars file node spec number=0
    mkdir "$folder"
    rendered_object ServiceAccount aft >"$folder/0-account.yaml"
    rendered_object ConfigMap aft-sidecar | as_trial >"$folder/0-config.yaml"
    for file in 0-aft-store 0-aft-clients 1-clients; do
        if [ -f "$work/objects/$file.yaml" ]; then
            # With this label, `delete` removes the copy that an interrupted run has left.
            as_trial <"$work/objects/$file.yaml" |
                kubectl label --local --filename - --overwrite app.kubernetes.io/part-of=aft --output yaml >"$folder/$file.yaml"
        fi
    done
    spec=$(rendered_object DaemonSet aft-sidecar | as_trial | kubectl patch --local --filename - \
        --patch "$(cat "$PATCHES/trial.yaml")" --output "jsonpath={$POD}") || fail "cannot apply $PATCHES/trial.yaml"
    for node in $(nodes_of "${SIDECAR_SETS[@]}"); do
        number=$((number + 1))
        trial_pod "aft-trial-$number"
        echo "spec: {\"nodeName\": \"$node\", ${spec#\{}"
    done >"$folder/2-pods.yaml"
}

# adapter_trial DAEMON_SET NODE: pulls our image as Cloudburst's pods would, lets the adapter check its options,
# and starts a scheduler's binary.
adapter_trial() {
    local name=$1 role=executor checks=$CHECK_OPTIONS container options like_cloudburst
    if [ "$name" = scheduler-nodes ]; then role=scheduler checks="$CHECK_BINARY; $checks"; fi
    container="$POD.containers[?(@.name==\"$(adapted_containers "$name" | head -n 1)\")]"
    like_cloudburst=$(patch_daemon_set "$name" "${patches[$name]}" --dry-run=server --output "jsonpath=
  serviceAccountName: {$POD.serviceAccountName}
  imagePullSecrets: {$POD.imagePullSecrets}
  securityContext: {$POD.securityContext}
  initContainers: [{$POD.initContainers[?(@.name==\"$ADAPTER\")]}]
  containers:
    - image: {$container.image}
      imagePullPolicy: {$container.imagePullPolicy}
      securityContext: {$container.securityContext}") || fail "cannot read the pods of $name"
    read -r -a options <<<"$(adapter_options "$name")"
    trial_pod "aft-trial-$name"
    cat <<END
spec:
  nodeName: "$2"
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  hostNetwork: true
  tolerations: [{operator: Exists}]
  volumes: [{name: $ADAPTER, emptyDir: {}}]$like_cloudburst
      name: check
      command: [sh, -c, '$checks', sh, $(printf '"%s", ' "$role" "${options[@]}")]
      resources: {requests: {cpu: "0", memory: "0"}}
      terminationMessagePolicy: FallbackToLogsOnError
      volumeMounts: [{name: $ADAPTER, mountPath: /$ADAPTER}]
END
}

render_adapter_trials() {
    local name found
    mkdir "$work/trial-adapter"
    for name in "${daemon_sets[@]}"; do
        found=$(nodes_of "$name")
        if [ -n "$found" ]; then adapter_trial "$name" "${found%% *}"; fi
    done >"$work/trial-adapter/pods.yaml"
}

await_trial() {
    local deadline=$((SECONDS + timeout_s)) rows
    while true; do
        rows=$(ask get pods --selector "$TRIAL" --output "$TRIAL_ROWS") || return
        if ! grep -qv '^Succeeded ' <<<"$rows"; then return; fi
        if grep -q '^Failed ' <<<"$rows" || [ $SECONDS -ge $deadline ]; then break; fi
        sleep 1
    done
    # The other lines of a sidecar's check say what is right.
    ask get pods --selector "$TRIAL" --output "$TRIAL_REASONS" | grep -v '^ok ' >&2
    return 1
}

# Pods on a node that has died meanwhile would never confirm their end, and these have nothing to lose.
remove_trial_pods() { kube delete pods --selector "$TRIAL" --grace-period 0 --force >/dev/null 2>&1; }

# run_trial FOLDER
run_trial() {
    local status=0
    # An interrupted run may have left its pods.
    remove_trial_pods
    apply --filename "$1" >/dev/null && await_trial || status=1
    remove_trial_pods
    if [ $status -ne 0 ]; then echo "Cloudburst and the sidecars have not been changed." >&2; fi
    return $status
}

try_sidecars() {
    local status=0
    apply --filename "$work/objects" --dry-run=server >/dev/null || return
    render_sidecar_trials
    run_trial "$work/trial-sidecars" || status=1
    kube delete configmaps,secrets aft-trial-{sidecar,store,clients} --ignore-not-found >/dev/null
    return $status
}

try_adapter() {
    render_adapter_trials
    in_hydro run_trial "$work/trial-adapter"
}

# may_try VERB:KIND...: earlier releases did not need these rights, so their lack is no reason to refuse.
may_try() {
    local kind
    [ -n "$node_rows" ] || return 1
    for kind in "$@"; do
        if ! may "${kind%:*}" "${kind#*:}"; then
            echo "warning: you may not ${kind%:*} ${kind#*:} (namespace $namespace), so a wrong setting would show only when Cloudburst is stopped" >&2
            return 1
        fi
    done
}

tries_sidecars=false tries_adapter=false
prepare_trials() {
    if may_try {create,patch,delete}:pods delete:{configmaps,secrets}; then tries_sidecars=true; fi
    if $restarts_cloudburst && in_hydro may_try {create,patch,delete}:pods; then tries_adapter=true; fi
}

plan_trials() {
    if $tries_sidecars; then change "try the image, the settings and the store on each node" try_sidecars; fi
    if $tries_adapter; then change "try the options of the adapter in Cloudburst's image" try_adapter; fi
}

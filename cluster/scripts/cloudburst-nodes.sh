# Sourced by cloudburst.sh: refuses to stop Cloudburst on nodes where it could not end, or could not start again.
# shellcheck shell=bash disable=SC2154 # common.sh and the scripts set the other variables

readonly NODE_ROWS='jsonpath={range .items[*]}{.metadata.name},{.metadata.labels.role},{.status.conditions[?(@.type=="Ready")].status},{.status.allocatable.memory},{range .spec.taints[*]}{.key}={.value}={.effect} {end},{.status.addresses[?(@.type=="InternalIP")].address}{"\n"}{end}'
readonly NODES_OF_PODS='jsonpath={.items[*].spec.nodeName}'
# A line NAME,ROLE,READY,MEMORY,TAINTS,ADDRESSES for each node. It stays empty if you may not list the nodes.
node_rows=

read_nodes() {
    if may list nodes; then
        node_rows=$(ask get nodes --output "$NODE_ROWS") || exit
    else
        echo "warning: you may not list nodes, so they are not checked; one that is not ready would leave Cloudburst stopped" >&2
    fi
}

# rows_of_nodes DAEMON_SET...: the rows of the nodes with the roles of these DaemonSets.
rows_of_nodes() { awk -F, -v roles=" ${*%-nodes} " '$2 != "" && index(roles, " " $2 " ")' <<<"$node_rows"; }

# nodes_of DAEMON_SET...
nodes_of() { rows_of_nodes "$@" | cut -d, -f1 | xargs; }

# require_ready_nodes SELECTOR NODE...: checks these nodes, and those with pods of Cloudburst or with these pods of aft.
# Only its kubelet can confirm that a pod has ended, so Kubernetes keeps the pods of a dead node until the node is deleted.
require_ready_nodes() {
    local used unready
    used="${*:2} $(ask get pods --selector "$1" --field-selector "$NOT_ENDED" --output "$NODES_OF_PODS")" || exit
    if [ ${#daemon_sets[@]} -gt 0 ]; then
        used+=" $(in_hydro ask get pods --selector "$(pods_of "${daemon_sets[@]}")" --field-selector "$NOT_ENDED" \
            --output "$NODES_OF_PODS")" || exit
    fi
    unready=$(awk -F, -v used=" $used " 'NF && $3 != "True" && index(used, " " $1 " ") { print $1 }' <<<"$node_rows" | xargs)
    [ -z "$unready" ] ||
        fail "these nodes are not ready, so their pods can neither end nor start, and nothing was changed: $unready. Bring them back, or make sure that their machines are off and run: kubectl delete node $unready"
}

# open_nodes DAEMON_SET: those of its nodes whose taints admit a new pod.
open_nodes() {
    local tolerations
    tolerations=$(field "$1" "{range $POD.tolerations[*]}{.key}={.value}={.effect}={.operator} {end}") || exit
    rows_of_nodes "$1" | awk -F, -v tolerations="$tolerations" '
        function is_tolerated(text,    taint, all, one, i) {
            split(text, taint, "=")
            # The pods of each DaemonSet tolerate the taints with which Kubernetes marks the conditions of a node.
            if (taint[3] == "PreferNoSchedule" || taint[1] ~ /^node\.kubernetes\.io\//) return 1
            for (i = split(tolerations, all, " "); i > 0; i--) {
                split(all[i], one, "=")
                if (one[1] != "" && one[1] != taint[1] || one[3] != "" && one[3] != taint[3]) continue
                if (one[4] == "Exists" || one[2] == taint[2]) return 1
            }
            return 0
        }
        { for (n = split($5, taints, " "); n > 0; n--) if (!is_tolerated(taints[n])) next; print $1 }'
}

# refuse_tainted_nodes DAEMON_SET...: a pod keeps running on a node that gets a taint, but its successor does not start there.
refuse_tainted_nodes() {
    local name found
    [ -n "$(nodes_of "$@")" ] || return 0
    for name in "$@"; do
        found=$(open_nodes "$name") || exit
        if [ -n "$found" ]; then return; fi
    done
    found=$(in_hydro ask get pods --selector "$(pods_of "$@")" --field-selector "$NOT_ENDED" --output name) || exit
    [ -z "$found" ] ||
        fail "no pod of $* would start again, so nothing was changed; its nodes ($(nodes_of "$@")) have a taint that the pods do not tolerate, so remove it with kubectl taint, or add a toleration"
}

# require_nodes_for DAEMON_SET...
require_nodes_for() {
    [[ -z $node_rows || -n $(nodes_of "$@") ]] ||
        fail "no node has the role of $*, so no call could run, and nothing was changed; add such a node first"
}

# A sidecar connects only to the schedulers that its executors name, and Hydro sets SCHED_IPS once, at its installation.
# Prints a line for each DaemonSet that misses a scheduler, and fails if there is one.
find_unlisted_schedulers() {
    local name lists unlisted status=0
    for name in "${daemon_sets[@]}"; do
        if [ "$name" = scheduler-nodes ]; then continue; fi
        lists=$(containers_with "$name" SCHED_IPS) || exit
        unlisted=$(cut -d' ' -f2- <<<"$lists" | while read -r list; do schedulers_not_in "$list"; done | sort -u | xargs)
        if [ -z "$unlisted" ]; then continue; fi
        echo "SCHED_IPS of $name lacks the schedulers at $unlisted, which would never get ready. Set it to the addresses of all schedulers with: kubectl --namespace $HYDRO_NAMESPACE set env daemonset/$name --containers 'function-*' SCHED_IPS='IP...'"
        status=1
    done
    return $status
}

# schedulers_not_in LIST: the addresses of their nodes. A list with host names or variables cannot be checked here.
schedulers_not_in() {
    [[ $1 =~ ^[0-9.\ ]+$ ]] || return 0
    rows_of_nodes scheduler-nodes | awk -F, -v list=" $1 " '{
        for (n = split($6, addresses, " "); n > 0; n--) if (index(list, " " addresses[n] " ")) next
        print addresses[1]
    }'
}

# require_memory QUANTITY DAEMON_SET...: a sidecar that requests more than its node has would never start.
require_memory() {
    local small
    small=$(rows_of_nodes "${@:2}" | awk -F, -v wanted="$1" '
        function bytes(text) {
            if (!match(text, /[kKMGTP]i?$/)) return text ~ /m$/ ? text / 1000 : text + 0
            return text * (RLENGTH == 2 ? 1024 : 1000) ^ index("KMGTP", toupper(substr(text, RSTART, 1)))
        }
        $4 != "" && bytes($4) < bytes(wanted) { print $1 }' | xargs)
    [ -z "$small" ] ||
        fail "a sidecar requests $1 of memory, which is more than these nodes have, so nothing was changed: $small. See docs/kubernetes.md#memory"
}

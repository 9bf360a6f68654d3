# Makes the start script of Cloudburst's image run the adapter. Bash reads this file first, because BASH_ENV names it.
# The script itself must still run, since it writes the configuration, and generates the modules that functions may import.
# shellcheck shell=bash

python3.6() {
    case ${1:-} in
        cloudburst/server/executor/server.py) aft_executor "${@:2}" ;;
        cloudburst/server/scheduler/server.py) aft_scheduler "${@:2}" ;;
        *) command python3.6 "$@" ;;
    esac
}

# aft_adapter ROLE [CONFIGURATION]: replaces this shell with the adapter.
aft_adapter() {
    local options
    read -r -a options <<<"${ADAPTER_OPTIONS:-}"
    # The adapter lies beside this file. A PYTHONPATH in the pod's manifest would replace that of the image.
    PYTHONPATH=${BASH_SOURCE[0]%/*}${PYTHONPATH:+:$PYTHONPATH} exec python3.6 -m aft_cloudburst "$@" "${options[@]}"
}

aft_executor() {
    local status=0
    (aft_adapter executor "$@") || status=$?
    # A wrong option gives status 2. The script would restart the executor indefinitely, in a pod that looks healthy.
    if [ $status -eq 2 ]; then return 1; fi
    return $status
}

# The scheduler takes the place of the script, because bash would not pass SIGTERM on to it.
aft_scheduler() {
    # For a preStop hook, in an image whose first process is yet another shell.
    echo $$ >"${BASH_SOURCE[0]%/*}/scheduler.pid"
    aft_adapter scheduler "$@"
}

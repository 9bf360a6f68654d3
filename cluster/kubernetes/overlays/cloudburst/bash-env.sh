# Makes the start script of Cloudburst's image run the adapter. Bash reads this file first, because BASH_ENV names it.
# The script itself must still run, since it writes the configuration, and generates the modules that functions may import.
# shellcheck shell=bash

python3.6() {
    case ${1:-} in
        cloudburst/server/executor/server.py) aft_adapter executor "${@:2}" ;;
        cloudburst/server/scheduler/server.py) aft_adapter scheduler "${@:2}" ;;
        *) command python3.6 "$@" ;;
    esac
}

# aft_adapter ROLE [CONFIGURATION]
aft_adapter() {
    local options status=0
    read -r -a options <<<"${ADAPTER_OPTIONS:-}"
    # The adapter lies beside this file. A PYTHONPATH in the pod's manifest would replace that of the image.
    PYTHONPATH=${BASH_SOURCE[0]%/*}${PYTHONPATH:+:$PYTHONPATH} \
        command python3.6 -m aft_cloudburst "$@" "${options[@]}" || status=$?
    # A wrong option gives status 2. The script would restart the executor indefinitely, in a pod that looks healthy.
    if [ $status -eq 2 ]; then return 1; fi
    return $status
}

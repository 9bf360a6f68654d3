# Stands for the start script of Cloudburst's image, with the steps that the overlay cloudburst relies on.
# shellcheck shell=bash

python3.6 -c 'open("built", "w").close()'
mkdir -p conf
cat >conf/cloudburst-config.yml <<END
{"ip": "$NODE", "mgmt_ip": "$MGMT_IP",
 "executor": {"thread_id": $THREAD_ID, "scheduler_ips": ["${SCHED_IPS// /\", \"}"]},
 "scheduler": {"routing_address": "$ROUTE_ADDR", "policy": "locality"}}
END
status=0
until [ $status -eq 1 ]; do
    python3.6 "cloudburst/server/$ROLE/server.py"
    status=$?
done
exit 1

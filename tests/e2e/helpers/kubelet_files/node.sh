# The first process of a node. All of the node's processes die when its input closes.
#
#   node.sh NAME IP ROLE POD_SUBNET
# shellcheck shell=bash
set -eu
name=$1 ip=$2 role=$3 pods=$4
files=$(dirname "$0")

hostname "$name"
echo 1 >/proc/sys/net/ipv4/ip_forward
for folder in /run /var/lib /var/log; do mount -t tmpfs none "$folder"; done
export TMPDIR=/run

# A kubelet insists on these settings, which hold for the whole machine. So it sees copies that already have its values.
while read -r setting value; do
    echo "$value" >"/run/${setting#*/}"
    mount --bind "/run/${setting#*/}" "/proc/sys/$setting"
done <<END
kernel/panic 10
kernel/panic_on_oops 1
vm/overcommit_memory 1
vm/panic_on_oom 0
END
mount -t tmpfs none /proc/sys/kernel/keys
echo 1000000 >/proc/sys/kernel/keys/root_maxkeys
echo 25000000 >/proc/sys/kernel/keys/root_maxbytes
mount --bind /dev/null /dev/kmsg
# crun refuses a machine that has both versions of cgroups.
if mountpoint -q /sys/fs/cgroup/unified; then umount /sys/fs/cgroup/unified; fi
mount --make-rshared /

mkdir /run/networks
ln -s "$AFT_TEST_KUBELETS/debian/usr/lib/cni" /run/network-plugins
cat >/run/networks/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "isGateway": true,
  "ipam": {"type": "host-local", "subnet": "$pods", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
# The cgroups are read-only, so no limit of a container is enforced.
printf '#!/bin/sh\nexec %s --cgroup-manager=disabled "$@"\n' "$(command -v crun)" >/run/runtime
chmod +x /run/runtime

containerd --config "$files/containerd.toml" 2>"$name-containerd.log" &
until ctr version >/dev/null 2>&1; do sleep 0.5; done
for archive in "$IMAGES"/*.tar; do ctr --namespace k8s.io images import "$archive"; done
for alias in $IDLE_IMAGES; do ctr --namespace k8s.io images tag tests.example/idle:1 "$alias"; done

# The zeros keep kube-proxy from the kernel's table of connections, and from the scores of the OOM killer.
kube-proxy --kubeconfig kubeconfig --proxy-mode nftables --oom-score-adj 0 \
    --conntrack-{max-per-core,tcp-timeout-established,tcp-timeout-close-wait}=0 2>"$name-proxy.log" &
sed "s/OPEN_FILES/$(ulimit -Sn)/" "$files/kubelet.yaml" >/run/kubelet.yaml
kubelet --kubeconfig kubeconfig --config /run/kubelet.yaml --node-ip "$ip" --node-labels "role=$role" 2>"$name-kubelet.log" &
read -r _

# The first process of the namespaces that hold a whole cluster. They end when its input closes, even if the test is killed.
# It leaves only its working directory writable, so that no program in them can change the machine's files.
# shellcheck shell=bash
set -eu

mount --bind "$PWD" "$PWD"
# buildah, containerd and the kubelets keep their state in these folders.
for folder in /run /var/{cache,lib,log,tmp}; do mount -t tmpfs none "$folder"; done
for folder in / $(findmnt --raw --noheadings --output TARGET --submounts /sys); do mount -o remount,bind,ro "$folder"; done

ip link set lo up
ip link add hub up type bridge
ip address add "$1/24" dev hub
echo 1 >/proc/sys/net/ipv4/ip_forward
echo ready
exec cat >/dev/null

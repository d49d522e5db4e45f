#!/bin/sh
# PID 1 of a node. node.py starts it in new namespaces and sets its variables.
set -eu
[ $$ = 1 ] || { echo "node.sh must run in its own namespaces" >&2 && exit 1; }

echo "$NODE_NAME" >/proc/sys/kernel/hostname
until ip link show eth0 >/dev/null 2>&1; do sleep 0.1; done
ip link set lo up
ip address add "$NODE_ADDRESS/24" dev eth0
ip link set eth0 up
ip route add default via "$GATEWAY"
for route in $ROUTES; do ip route add "${route%,*}" via "${route#*,}"; done
# Otherwise the pods' gateway takes the MAC address of one pod, and all pods lose their network for 30 s when that pod exits.
ip link add cni0 address 02:00:00:00:01:01 type bridge
# These two settings belong to the node's network namespace.
echo 1 >/proc/sys/net/ipv4/ip_forward
echo 1 >/proc/sys/net/bridge/bridge-nf-call-iptables

# New mounts show only the node's own network devices and cgroups.
umount --lazy /sys
mount -t sysfs sysfs /sys
mount -t tmpfs tmpfs /sys/fs/cgroup
for controllers in $HIERARCHIES; do
  path=/sys/fs/cgroup/${controllers#name=}
  mkdir "$path"
  case $controllers in
    name=*) mount -t cgroup -o "none,$controllers" cgroup "$path" ;;
    *) mount -t cgroup -o "$controllers" cgroup "$path" ;;
  esac
done
mount -t tmpfs tmpfs /run
mount --bind "$NODE_HOME/lib" /var/lib
mount --bind "$NODE_HOME/log" /var/log

# The kubelet writes these settings, which would affect the whole machine. It gets plain files instead.
for setting in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops \
  kernel/keys/root_maxkeys kernel/keys/root_maxbytes; do
  copy=/run/sysctl-$(basename "$setting")
  cat "/proc/sys/$setting" >"$copy"
  mount --bind "$copy" "/proc/sys/$setting"
done
mount --make-rshared /

containerd --config "$NODE_HOME/containerd.toml" >>"$NODE_HOME/containerd.log" 2>&1 &
until ctr --address "$NODE_HOME/containerd.sock" version >/dev/null 2>&1; do sleep 0.2; done
kubelet --config "$NODE_HOME/kubelet.json" --kubeconfig "$KUBECONFIG" --node-ip "$NODE_ADDRESS" \
  --node-labels "$NODE_LABELS" >>"$NODE_HOME/kubelet.log" 2>&1 &
# A nonzero --conntrack-max-per-core would change the size of the whole machine's connection table.
kube-proxy --kubeconfig "$KUBECONFIG" --cluster-cidr "$POD_RANGE" --conntrack-max-per-core 0 \
  --oom-score-adj "$OOM_SCORE" >>"$NODE_HOME/kube-proxy.log" 2>&1 &
wait

# Prepares a host for containerd and the kubelet.
set -eu

# The node inherits nothing from a Kubernetes or a containerd of the machine.
for dir in /etc/{cni,containerd,kubernetes} /var/lib/{cni,containerd,etcd,kubelet}; do
	mkdir -p "$dir"
	mount -t tmpfs -o mode=755 tmpfs "$dir"
done
mkdir /etc/containerd/certs.d

# The kubelet insists on these settings, which apply to the whole machine. It gets private files in their place.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
	kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
	file=$(mktemp -p /run/private)
	echo "${setting#*=}" >"$file"
	mount --bind "$file" "/proc/sys/${setting%=*}"
done

# Containers must see the volumes that the kubelet mounts. The host's mounts are already separate from the machine's.
mount --make-rshared /
echo 1 >/proc/sys/net/ipv4/ip_forward

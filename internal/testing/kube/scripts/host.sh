# Makes a host: a process in new namespaces and cgroups. It prints the ID of that process, and waits for the end of its
# standard input. Then it removes the host. So nothing is left, even if the test is killed.
#
# NAME is the host's name, DIR its directory, and CGROUPS lists the cgroups to make, one for each hierarchy.
set -eu

# supervise is the only step that stays outside the host.
supervise() {
	trap remove EXIT
	for cgroup in $CGROUPS; do
		make_cgroup "$cgroup"
		make_cgroup "$cgroup/programs"
	done
	(join "" && exec unshare --cgroup bash "$0" isolate)
}

make_cgroup() {
	mkdir "$1"
	if [ -e "$1/cpuset.mem_exclusive" ]; then # In version 1, a new cpuset has no processors and no memory.
		cat "$1/../cpuset.cpus" >"$1/cpuset.cpus"
		cat "$1/../cpuset.mems" >"$1/cpuset.mems"
	fi
}

join() {
	for cgroup in $CGROUPS; do
		echo 0 >"$cgroup/$1/cgroup.procs"
	done
}

remove() {
	rm -rf --one-file-system "$DIR"
	for cgroup in $CGROUPS; do
		# A cgroup is busy until the last nsenter has noticed that its program has ended.
		for _ in $(seq 100); do
			[ -d "$cgroup" ] || continue 2
			find "$cgroup" -depth -type d -delete 2>/dev/null || sleep 0.1
		done
		echo "the cgroup $cgroup is still busy" >&2
		exit 1
	done
}

# isolate leaves the host's root cgroup empty. Otherwise version 2 gives no controllers to the cgroups of pods.
isolate() {
	join programs
	exec unshare --net --mount --uts --ipc --pid --fork --kill-child bash "$0" init
}

# init is process 1 of the host. When it ends, the kernel kills all others.
init() {
	read -r outer_pid _ </proc/self/stat
	mount_kernel_files
	mount -t tmpfs -o mode=755 tmpfs /run
	mount -t tmpfs -o mode=755 tmpfs /var/log
	make_private /etc
	make_private /var/lib

	echo "$NAME" >/proc/sys/kernel/hostname
	protect_settings
	rm -f /etc/hosts /etc/resolv.conf
	echo "127.0.0.1 localhost" >/etc/hosts
	echo "nameserver 127.0.0.1" >/etc/resolv.conf
	ip link set lo up
	choose_iptables

	echo "$outer_pid"
	cat >/dev/null # Meanwhile, bash collects the processes that have lost their parents.
}

# mount_kernel_files shows only the host's own processes, network devices and cgroups.
mount_kernel_files() {
	local hierarchies
	hierarchies=$(grep -v '^0:' /proc/self/cgroup | cut -d: -f2)
	umount --recursive --lazy /sys
	mount -t proc proc /proc
	mount -t sysfs -o ro sysfs /sys
	if [ -z "$hierarchies" ]; then
		mount -t cgroup2 cgroup2 /sys/fs/cgroup
		return
	fi
	mount -t tmpfs -o mode=755 tmpfs /sys/fs/cgroup
	for controllers in $hierarchies; do
		mkdir "/sys/fs/cgroup/${controllers#name=}"
		mount -t cgroup -o "${controllers/#name=/none,name=}" cgroup "/sys/fs/cgroup/${controllers#name=}"
	done
}

# make_private keeps the files of a directory. Changes go to memory.
make_private() {
	mkdir -p "/run/private$1/upper" "/run/private$1/work"
	mount -t overlay -o "lowerdir=$1,upperdir=/run/private$1/upper,workdir=/run/private$1/work" overlay "$1"
}

# protect_settings makes the kernel's settings read-only, except for those of the host's own network.
protect_settings() {
	mount --bind /proc/sys /proc/sys
	mount --bind /proc/sys/net /proc/sys/net
	mount -o remount,bind,ro /proc/sys
}

# choose_iptables falls back to iptables-legacy if the kernel's nftables can't run the extensions of iptables.
choose_iptables() {
	mkdir /run/bin
	if iptables -t nat -A OUTPUT -m comment --comment probe 2>/dev/null; then
		iptables -t nat -F OUTPUT
		return
	fi
	for program in ip{,6}tables{,-save,-restore}; do
		ln -s "$(command -v xtables-legacy-multi)" "/run/bin/$program"
	done
}

"$1"

# Installs the programs that the selected stages of .ci/run use. That needs root and apt-get. Without a program, the tests
# that need it are skipped, and .ci/run lists them.

# can_add succeeds if a program is missing, and Debian's packages are available.
can_add() {
	if command -v "$1" >/dev/null || [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
		return 1
	fi
	if [ ! -e "$work/apt-updated" ]; then
		apt-get update -qq >/dev/null && touch "$work/apt-updated"
	fi
}

# need PROGRAM [PACKAGE] installs a missing program. PACKAGE defaults to PROGRAM.
need() {
	if can_add "$1"; then
		apt-get install -y -qq --no-install-recommends "${2:-$1}" >/dev/null || echo "$1 was not installed" >&2
	fi
}

# unpack PROGRAM [PACKAGE] is like need, for a package whose install would start a server on all addresses. It only unpacks
# the files. Their directory is the same in each run, since another PATH makes Go run cached tests again.
unpack() {
	package=${2:-$1}
	unpacked=${XDG_CACHE_HOME:-$HOME/.cache}/fanout-test/$package
	PATH=$PATH:$unpacked/usr/bin:$unpacked/usr/sbin
	if can_add "$1"; then
		mkdir -p "$unpacked"
		(cd "$work" && apt-get download -qq "$package" && dpkg -x "$package"_*.deb "$unpacked") >/dev/null ||
			echo "$1 was not unpacked" >&2
	fi
}

need npm
need jq
if is_selected processes || is_selected long; then
	need containerd
	need podman
	need ip iproute2
fi
if is_selected long; then
	need haproxy
	need chromium
	need ansible-playbook ansible-core
	need /lib/systemd/systemd systemd
	need nft nftables
	need sudo
	need htpasswd apache2-utils
	need openssl
	need ssh openssh-client
	need sshd libwrap0 # the library that the unpacked sshd lacks
fi
if is_selected cluster; then
	need containerd
	need runc
	need ip iproute2
	need iptables
	need /usr/lib/cni/ptp containernetworking-plugins

	# Debian does not have these programs, so they come from conda-forge.
	kubernetes=${XDG_CACHE_HOME:-$HOME/.cache}/fanout-test/kubernetes-1.34
	PATH=$PATH:$kubernetes/bin
	if [ "$(id -u)" = 0 ] && command -v micromamba >/dev/null && [ ! -e "$kubernetes/bin/kubelet" ]; then
		micromamba create -q -y -p "$kubernetes" --override-channels -c conda-forge \
			kubernetes=1.34 kubernetes-helm etcd coredns >/dev/null || echo "Kubernetes was not installed" >&2
	fi
fi

unpack docker-registry
if is_selected long; then
	unpack sshd openssh-server
fi
command -v jq >/dev/null || skipped "the jq filters in the commands of the manual: jq is not in PATH"

# buf takes minutes to compile. Its makers publish the same version as an npm package.
buf_version=$(go list -C tools -m -f '{{.Version}}' github.com/bufbuild/buf)
export BUF=${BUF:-npx --yes @bufbuild/buf@${buf_version#v}}

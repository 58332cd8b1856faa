# The comments of docs/production.md and docs/emergencies.md use these functions to prepare what the pages show.
# TestProduction_Long runs them on hosts whose files are in memory.

# build REF [SIZE] makes a new image with headquarters' name.
build() {
	head -c "${2:-1K}" /dev/urandom >content
	tar -c content | podman import --quiet - "hq-a.example.com:5000/$1"
}

# push REF [SIZE] builds an image, and pushes it.
push() {
	build "$@" && podman push --quiet "hq-a.example.com:5000/$1"
}

# lose_machine ends the agent without a goodbye, and leaves the host as the package has installed it.
lose_machine() {
	systemctl kill --signal KILL fanoutd &&
		systemctl disable --now fanoutd fanout-backup.timer &&
		find /etc/fanout /var/lib/fanoutd -mindepth 1 -delete &&
		rm -rf /var/lib/fanout-backup /root/.config/fanout
}

# leave_free MIB resizes the agent's disk.
leave_free() {
	used=$(df --block-size 1M --output=used /var/lib/fanoutd | tail -n 1)
	mount -o "remount,size=$((used + $1))m" /var/lib/fanoutd
}

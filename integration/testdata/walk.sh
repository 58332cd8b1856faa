# The comments of docs/start/production*.md and docs/fix/emergencies.md use these functions to prepare what the pages show.
# The tests of those pages run them on hosts whose files are in memory.

registry=${registry:-hq-a.example.com:5000}

# build REF [SIZE] makes a new image with headquarters' name.
build() {
	head -c "${2:-1K}" /dev/urandom >content
	tar -c content | podman import --quiet - "$registry/$1"
}

# push REF [SIZE] builds an image, and pushes it.
push() {
	build "$@" && podman push --quiet "$registry/$1"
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

# open_page runs "fanoutctl ui", loads its page as a browser would, and prints what the command has printed.
open_page() {
	: >page.log # grep may run before the background job has created the file
	fanoutctl ui >page.log 2>&1 &
	until address=$(grep -o 'http://[^ ]*' page.log); do
		kill -0 $! || return
		sleep 0.1
	done
	cat page.log
	curl --fail --silent --show-error --location --cookie-jar cookies --output page.html "$address"
	loaded=$?
	kill $!
	return $loaded
}

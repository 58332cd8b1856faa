#!/bin/sh
# Restarts an agent that runs already, and starts one that ran until its package was removed. A new one starts when its
# user has configured it.
set -e

# can_check reports whether the agent runs, with a unit that has a reload. An administrator's own unit may have none.
can_check() {
	[ "$(systemctl show --property=CanReload fanoutd.service)" = CanReload=yes ] &&
		systemctl --quiet is-active fanoutd.service
}

# check_config checks the configuration with the new program, and prints what that finds. It uses a reload, which runs
# "fanoutd --check" with the user, the environment and the sandbox of the service. A failed reload leaves the agent running.
check_config() {
	if [ "$(systemctl show --property=User fanoutd.service)" = User=fanout ]; then
		chown -R fanout: /etc/fanout || : # as the unit does before each start
	fi
	agent=$(systemctl show --property=MainPID fanoutd.service)
	began=$(date +%s.%6N)
	result=0
	systemctl reload fanoutd.service || result=$?
	journalctl --sync || :
	# Leave out the log of the running agent, and the prefix of each line.
	journalctl --quiet --identifier=fanoutd --since="@$began" |
		sed -e "/ fanoutd\[${agent#MainPID=}\]: /d" -e 's/^[^]]*\]: //' >&2
	return $result
}

for old in /usr/local/bin/fanoutd /usr/local/bin/fanoutctl /etc/systemd/system/fanoutd.service; do
	if [ -e "$old" ]; then
		echo "Remove $old: it hides the one of this package." >&2
	fi
done
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload || :
	if can_check && ! check_config; then
		cat >&2 <<-EOF
			Warning: fanoutd was not restarted, because the new version's check of its configuration failed.
			The earlier version keeps running, but the agent may not start after a reboot. Correct the configuration, and run:
			  systemctl reload fanoutd && systemctl restart fanoutd
		EOF
		exit 0 # A package that is half installed would make each later run of apt fail.
	fi
	restart=try-restart
	case "$1" in
	configure | 1) # dpkg, and a new package of rpm
		if systemctl --quiet is-enabled fanoutd.service; then
			restart=restart
		fi
		;;
	esac
	systemctl $restart fanoutd.service || :
elif [ -e /etc/fanout/fanoutd.yaml ]; then
	echo "This machine does not run systemd. If fanoutd is running, restart it to use the new version." >&2
fi

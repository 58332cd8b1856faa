#!/bin/sh
# The configuration, the data and their user stay.
set -e
if [ "$1" = purge ]; then
	rm -f /etc/systemd/system/multi-user.target.wants/fanoutd.service /etc/systemd/system/timers.target.wants/fanout-backup.timer
fi
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload || :
fi

#!/bin/sh
# Usage: apply-settings.sh DIRECTORY BRANCH
#
# Applies the settings in a Git checkout, if it has the newest commit of the branch. Let the CI system run one such
# job at a time. Then a slow or repeated job can't apply an older commit over a newer one.
set -eu
directory=${1:?name the directory of the settings}
branch=${2:?name the branch}

git -C "$directory" fetch --quiet origin "refs/heads/$branch"
newest=$(git -C "$directory" rev-parse FETCH_HEAD)
own=$(git -C "$directory" rev-parse HEAD)
if [ "$own" != "$newest" ]; then
	echo "Skipped: $branch is now at $newest, and the job of that commit applies the settings."
	exit 0
fi
fanoutctl apply -f "$directory" --prune-all --yes

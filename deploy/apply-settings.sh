#!/bin/sh
# Usage: apply-settings.sh DIRECTORY BRANCH
#
# Applies the settings in a Git checkout, if the newest commit of the branch has the same. Let the CI system run one
# such job at a time. Then a slow or repeated job can't apply an older commit over a newer one.
set -eu
directory=${1:?name the directory of the settings}
branch=${2:?name the branch}

git -C "$directory" fetch --quiet origin "refs/heads/$branch"
newest=$(git -C "$directory" rev-parse FETCH_HEAD)

# A newer commit that changes only other files may have no job, for example with [skip ci]. So compare the settings,
# not the commits. A link can lead to any file of the repository.
compared=.
if [ -n "$(find "${directory%/}" -type l)" ]; then
	compared=:/
fi
changed=$(git -C "$directory" diff-tree -r --name-only HEAD "$newest" -- "$compared")
if [ -n "$changed" ]; then
	echo "Skipped: $branch is now at $newest, and the job of a newer commit applies the settings."
	exit 0
fi
fanoutctl apply -f "$directory" --prune-all --yes

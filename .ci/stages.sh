# Selects, runs and reports the stages that .ci/run lists in its function "stages".
# They run one after another, so that no linter takes the processors from tests in real time.

work=$(mktemp -d)
trap 'stop_preparing; rm -rf "$work"' EXIT

# Other scripts append to this file what they leave out, and why.
export SKIPPED=$work/skipped
: >"$SKIPPED"
skipped() { echo "$*" >>"$SKIPPED"; }

is_selected() { [[ " $selected " == *" $1 "* ]]; }

# prepare fills Go's cache for a later stage, with the processor time that the earlier stages leave while their tests wait.
# Its result does not matter, since that stage compiles what is missing and reports any error.
prepare() {
	set -m # gives the command a process group, so that its compilers can be stopped with it
	GOTMPDIR=$work nice -n 19 "$@" </dev/null >/dev/null 2>&1 &
	set +m
}

stop_preparing() {
	local group
	for group in $(jobs -pr); do
		kill -- "-$group" 2>/dev/null || true
	done
	wait 2>/dev/null
}

# select_stages sets "selected" from the arguments of .ci/run.
select_stages() {
	local usual= all= name
	stage() { usual+=" $1" all+=" $1"; }
	long_stage() { all+=" $1"; }
	stages
	case "$*" in
	"") selected=$usual ;;
	--all) selected=$all ;;
	*) selected=$* ;;
	esac
	for name in $selected; do
		if [[ "$all " != *" $name "* ]]; then
			echo "There is no stage '$name'. Use --all, or some of these:$all" >&2
			exit 2
		fi
	done
}

# note_time adds a row to the final table: a name, a result, and the time since the given value of SECONDS.
note_time() {
	local took=$((SECONDS - $3))
	printf '%-14s %-7s %3d:%02d\n' "$1" "$2" $((took / 60)) $((took % 60)) | tee -a "$work/times"
}

# run_stage runs a command under a name. If it fails, the later stages still run.
run_stage() {
	local name=$1 began=$SECONDS result=ok
	shift
	printf '\n== %s: %s\n' "$name" "$*"
	if ! TESTFLAGS="${TESTFLAGS:-} -json" "$@" | "$work/testreport" "$work/$name.skipped"; then
		result=FAILED
		failed+=" $name"
	fi
	case $name in
	long | processes | deploy | cluster) cat "$work/$name.skipped" ;;
	*) sed -e '/^[^:]*_Long[:/]/d' -e '/^[^:]*kubernetes[ .]/d' "$work/$name.skipped" ;; # -short leaves these to long stages
	esac >>"$SKIPPED"
	note_time "$name" "$result" "$began"
}

# run_stages runs the selected stages, and prints their times and what was skipped.
run_stages() {
	go build -o "$work/testreport" ./internal/tools/testreport
	note_time setup ok 0

	failed=
	stage() {
		if is_selected "$1"; then
			run_stage "$@"
		else
			skipped "stage $1: it was not named"
		fi
	}
	long_stage() {
		if is_selected "$1"; then
			run_stage "$1" "${@:3}"
		else
			skipped "stage $1 ($2): it takes long; make test-all runs it"
		fi
	}
	stages

	printf '\n== Skipped\n'
	sort -u "$SKIPPED"
	printf '\n== Times, in minutes\n'
	cat "$work/times"
	note_time total "" 0
	if [ -n "$failed" ]; then
		echo "To repeat what failed: .ci/run$failed" >&2
		exit 1
	fi
}

package mirror

import (
	"fmt"
	"slices"
	"strings"
)

// scriptFunctions follow the rules of Write. The optional argument of the script is a directory that stands for the root.
const scriptFunctions = `set -eu
umask 022
root=${1:-}

refuse() {
	echo "Error: $1" >&2
	echo "Nothing was changed." >&2
	exit 1
}

# check FILE CONTENT ends the script if the file must not be replaced.
check() {
	[ -s "$root$1" ] || return 0
	if [ "$(head -n 1 "$root$1")" != "$header" ]; then
		refuse "$1 exists and is not overwritten; move it away, or run fanoutctl mirror without --script and merge the two"
	fi
	if [ -n "$silent" ] && [ "$(cat "$root$1")" != "$2" ]; then
		refuse "$1 is not changed, because $silent can't be asked for its settings; try again when it is online"
	fi
}

# put FILE CONTENT replaces a file in one step. Directories that exist keep their owners and modes.
put() {
	if [ -s "$root$1" ]; then
		sed -n -E -e '/^configs:/q' -e "s#$names_in_file.*#\\2#p" "$root$1" | sort -u | while read -r name; do
			case " $names " in
			*" $name "*) ;;
			*) printf "Warning: $dropped\n" "$1" "$name" >&2 ;;
			esac
		done
	fi
	mkdir -p "$(dirname "$root$1")"
	printf '%s\n' "$2" >"$root$1.new"
	mv "$root$1.new" "$root$1"
	echo "Wrote $1"
}
`

// Script returns a shell script that writes the files on a node.
func (m *Mirror) Script() string {
	var b strings.Builder
	b.WriteString("#!/bin/sh\n# Run this script as root on each node.\n")
	for _, v := range [][2]string{
		{"header", strings.TrimSpace(header)}, {"names", strings.Join(m.Names, " ")}, {"names_in_file", namesInFile},
		{"dropped", dropped}, {"silent", m.silent},
	} {
		fmt.Fprintf(&b, "%s=%s\n", v[0], quoted(v[1]))
	}
	b.WriteString(scriptFunctions)
	// A shell reads a function to its end before it runs it. So a script that is cut off on its way changes nothing.
	b.WriteString("\nmain() {\n")
	for i, f := range m.Files {
		fmt.Fprintf(&b, "file%d=%s\ncheck %s \"$file%[1]d\"\n", i, quoted(strings.TrimRight(f.Content, "\n")), quoted(f.Path))
	}
	for i, f := range slices.Backward(m.Files) { // a file comes before those that it needs
		fmt.Fprintf(&b, "put %s \"$file%d\"\n", quoted(f.Path), i)
	}
	fmt.Fprintf(&b, "printf '%%s\\n' %s\n}\nmain\n", quoted(strings.Join(m.Steps, "\n")))
	return b.String()
}

// quoted returns a text as one word of a shell.
func quoted(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }

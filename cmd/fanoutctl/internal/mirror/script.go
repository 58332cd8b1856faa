package mirror

import (
	"fmt"
	"slices"
	"strings"
)

// scriptFunctions is the fixed part of the script for the nodes. Its functions check and replace files by the
// same rules as Mirror.Write, and use the variables that Mirror.Script defines. The script takes one optional
// argument: a directory that is used in place of the root directory.
//
// Each file begins with a head of two lines: a marker, and the checksum of the rest. So "2s" and "2d" in sed
// address the checksum, and "tail -n +3" prints the rest. The function "recorded" prints the checksum in the head.
//
// The script first calls "check" for all files, and then "put". The branches of "check" decide on an existing
// file in this order:
//
//  1. It already has the new content, with or without the checksum: accept it.
//  2. It lacks the marker, so somebody else has written it: refuse.
//  3. The user has edited it: refuse if there is new content for it. Otherwise "put" leaves it alone.
//  4. It has a login that the new content lacks: refuse.
//  5. The new content is a guess, because the site $silent has not answered: refuse.
//
// "warn_of_losses" warns of each registry host that only the old file redirects. It also copies an old file
// without a checksum if one of its lines is missing in the new file.
//
// The text is part of the command's output, including its comments.
const scriptFunctions = `set -eu
umask 022
root=${1:-}

refuse() {
	echo "Error: $1" >&2
	echo "Nothing was changed." >&2
	warn_of_fallbacks
	exit 1
}

# configs_words prints the words of the section "configs" in registries.yaml, one in each line and without quotes.
configs_words() {
	tr -d "\"'\r" <"$root$registries_file" | sed -E -e 's/(^|[[:space:]])#.*//' -e 's/ +:/:/g' |
		sed -n -e '/^configs:/,/^[[:alpha:]]/p' | sed -e '/^mirrors:/d' | tr '{,\t ' '\n\n\n\n'
}

# warn_of_fallbacks names the entries with which k3s and RKE2 still pull from the original host.
warn_of_fallbacks() {
	[ -n "$registries_file" ] && [ -r "$root$registries_file" ] || return 0
	printf '%s\n' "$replaced_names" | while read -r name; do
		if [ -n "$name" ] && configs_words | grep -q -x -F -e "$name:"; then
			printf "Warning: $falls_back\n" "$registries_file" "$name" "$runtime" >&2
		fi
	done
}

checksum() { sha256sum | cut -c 1-16; }
recorded() { sed -n -E "2s/.*$checksum_in_line.*/\\1/p"; }

# content HEAD BODY prints a whole file.
content() {
	printf "$1" "$(printf '%s' "$2" | checksum)"
	printf '%s' "$2"
}

is_edited() {
	sum=$(recorded <"$root$1")
	[ -n "$sum" ] && [ "$sum" != "$(tail -n +3 "$root$1" | checksum)" ]
}

has_login() { printf '%s\n' "$1" | grep -q -E "$login_in_line"; }

# read_login sets "login". The secret is never an argument of another program, where all users could see it.
read_login() {
	secret=$(tr -d '\r\n' 2>/dev/null <"$root$secret_file") || secret=
	[ -n "$secret" ] || refuse "this node lacks the secret of $account; write it into $secret_file, and run the script again"
	chmod 600 "$root$secret_file"
	login=$(printf '%s:%s' "$account" "$secret" | base64 | tr -d '\n')
}

# check FILE CONTENT ends the script if the file must not be replaced.
check() {
	[ -s "$root$1" ] || return 0
	old=$(cat "$root$1")
	if [ "$old" = "$2" ] || [ "$old" = "$(printf '%s\n' "$2" | sed 2d)" ]; then
		return 0
	elif [ "$(head -n 1 "$root$1")" != "$(printf '%s\n' "$2" | sed -n 1p)" ]; then
		refuse "$1 exists and is not overwritten; move it away, run this script again, and merge the two"
	elif is_edited "$1"; then
		[ "$(recorded <"$root$1")" = "$(printf '%s\n' "$2" | recorded)" ] || refuse "$(printf "$edited" "$1")"
	elif has_login "$old" && ! has_login "$2"; then
		refuse "$(printf "$loses_login" "$1")"
	elif [ -n "$silent" ]; then
		refuse "$1 is not changed, because $silent can't be asked for its settings; try again when it is online"
	fi
}

# warn_of_losses FILE says what FILE.new lacks. A file without a checksum may have been edited, so it is copied.
warn_of_losses() {
	sed -n -E -e '/^configs:/q' -e "s#$names_in_file.*#\\2#p" "$root$1" | sort -u | while read -r name; do
		case " $names " in
		*" $name "*) ;;
		*) printf "Warning: $dropped\n" "$1" "$name" >&2 ;;
		esac
	done
	if [ -z "$(recorded <"$root$1")" ] && grep -q -v -x -F -f "$root$1.new" "$root$1"; then
		mkdir -p "$(dirname "$root$copies_dir$1")"
		(umask 077 && cp "$root$1" "$root$copies_dir$1")
		printf "Warning: $copied\n" "$1" >&2
	fi
}

# put FILE CONTENT replaces a file in one step. Directories that exist keep their owners and modes.
put() {
	if [ -s "$root$1" ] && is_edited "$1"; then
		printf "$kept\n" "$1"
		return 0
	fi
	mkdir -p "$(dirname "$root$1")"
	rm -f "$root$1.new"
	(umask 077 && printf '%s\n' "$2" >"$root$1.new")
	has_login "$2" || chmod 644 "$root$1.new"
	if [ -s "$root$1" ]; then
		warn_of_losses "$1"
	fi
	mv "$root$1.new" "$root$1"
	echo "Wrote $1"
}
`

// Script returns a shell script that writes the files on a node. It consists of variables, the functions in
// scriptFunctions, and a function main with the content of the files.
func (m *Mirror) Script() string {
	var b strings.Builder
	b.WriteString("#!/bin/sh\n# Run this script as root on each node.\n")
	m.writeVariables(&b)
	b.WriteString(scriptFunctions)
	m.writeMain(&b)
	return b.String()
}

// writeVariables writes the definitions of the variables that scriptFunctions uses.
func (m *Mirror) writeVariables(b *strings.Builder) {
	variables := []struct{ name, value string }{
		// "names" are the registry hosts whose pulls the files redirect.
		{"names", strings.Join(m.Names, " ")},
		// "silent" is a site that could not be asked for its settings, or "" if there is none.
		{"silent", m.unansweredSite},
		{"account", m.account},
		{"secret_file", SecretFile},
		{"copies_dir", copiesDir},

		// Regular expressions.
		{"names_in_file", namePattern},
		{"checksum_in_line", checksumPattern},
		{"login_in_line", loginPattern},

		// Formats of messages.
		{"dropped", droppedMessage},
		{"edited", editedMessage},
		{"loses_login", losesLoginMessage},
		{"kept", keptMessage},
		{"copied", copiedMessage},

		// Values for warn_of_fallbacks.
		{"runtime", m.Runtime},
		{"registries_file", RegistriesFile(m.Runtime)},
		{"replaced_names", strings.Join(m.replacedNames(), "\n")},
		{"falls_back", fallbackWarning},
	}
	for _, v := range variables {
		fmt.Fprintf(b, "%s=%s\n", v.name, shellQuote(v.value))
	}
}

// writeMain writes the function main, and the call of it. All work is done there. A shell reads a function to its
// end before it runs it, so a script that was cut off in transit changes nothing.
func (m *Mirror) writeMain(b *strings.Builder) {
	b.WriteString("\nmain() {\n")
	if m.account != "" {
		b.WriteString("read_login\n")
	}

	// main first builds and checks all files, so that a refusal leaves the node unchanged. Their contents go into
	// the variables file0, file1 and so on. The login is inserted on the node, so the checksum is computed there, too.
	const insertLogin = `'"$login"'` // closes the single quotes, expands $login, and opens them again
	for i, f := range m.Files {
		body := strings.ReplaceAll(shellQuote(f.body), loginPlaceholder, insertLogin)
		fmt.Fprintf(b, "body=%s\nfile%d=$(content %s \"$body\")\n", body, i, shellQuote(f.headFormat))
		fmt.Fprintf(b, "check %s \"$file%d\"\n", shellQuote(f.Path), i)
	}

	// A file in m.Files may refer to later files, as hosts.toml refers to its CA file. Write in reverse order,
	// so that those files exist first.
	for i, f := range slices.Backward(m.Files) {
		fmt.Fprintf(b, "put %s \"$file%d\"\n", shellQuote(f.Path), i)
	}

	// Last, main prints what the user still has to do.
	steps := shellQuote(strings.Join(m.Steps, "\n"))
	fmt.Fprintf(b, "printf '%%s\\n' %s\nwarn_of_fallbacks\n}\nmain\n", steps)
}

// shellQuote quotes a text so that a shell reads it as one word, and expands nothing in it.
func shellQuote(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }

package main

import (
	"fmt"
	"regexp"
	"strings"
	"time"
)

var (
	// snapshot is what "git describe" says of a commit after a tag.
	snapshot = regexp.MustCompile(`^(.+)-([0-9]+)-g([0-9a-f]+)$`)
	// tagged is a tag such as v1.4.0 or v1.4.0-rc.1. A bare number would be the checksum of a commit.
	tagged = regexp.MustCompile(`^(?:v[0-9]+|v?[0-9]+(?:\.[0-9]+)+)(?:-[0-9A-Za-z.-]+)?$`)
	// plain may be in the version of a package.
	plain = regexp.MustCompile(`^[0-9A-Za-z.-]+$`)
)

// packageVersion returns the version of a package. dpkg and rpm sort it rightly: a release candidate comes before its
// release, and a snapshot after the tag before it. Names without a number come first, sorted by time.
func packageVersion(version string, commit time.Time) (string, error) {
	v, changed := strings.CutSuffix(version, "-dirty")
	tag, after := v, ""
	if m := snapshot.FindStringSubmatch(v); m != nil {
		tag, after = m[1], "+"+m[2]+".g"+m[3]
	}
	if changed && after == "" {
		after = "+0"
	}
	if changed {
		after += ".dirty"
	}
	if tagged.MatchString(tag) {
		number, candidate, found := strings.Cut(strings.TrimPrefix(tag, "v"), "-")
		if found {
			number += "~" + strings.ReplaceAll(candidate, "-", ".")
		}
		return number + after, nil
	}
	if !plain.MatchString(version) {
		return "", fmt.Errorf("VERSION %q can't be the version of a package: use one such as 1.4.0 or 1.4.0-rc.1", version)
	}
	return "0~" + commit.UTC().Format("20060102150405") + "." + strings.ReplaceAll(version, "-", "."), nil
}

package registry

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

// PlatformSelector selects manifests of an index by their platforms. The zero value selects all. It is safe
// for concurrent use.
type PlatformSelector struct {
	wanted []platform
}

// ParsePlatforms returns a selector for platforms that are written as OS/ARCHITECTURE[/VARIANT]. Without
// names, the selector selects all platforms.
func ParsePlatforms(names []string) (PlatformSelector, error) {
	var selector PlatformSelector
	for _, name := range names {
		parts := strings.Split(name, "/")
		if len(parts) < 2 || len(parts) > 3 || slices.Contains(parts, "") {
			return PlatformSelector{}, fmt.Errorf("%q is not a platform; write OS/ARCHITECTURE[/VARIANT], "+
				"such as linux/arm64: %w", clean(name), ErrInvalid)
		}

		wanted := platform{OS: parts[0], Architecture: parts[1]}
		if len(parts) == 3 {
			wanted.Variant = parts[2]
		}
		selector.wanted = append(selector.wanted, wanted.normalize())
	}
	return selector, nil
}

// All reports whether the selector selects all platforms.
func (s PlatformSelector) All() bool { return len(s.wanted) == 0 }

// String returns the normalized platforms, sorted and separated by spaces. It returns "" if all platforms are
// selected.
func (s PlatformSelector) String() string {
	names := make([]string, len(s.wanted))
	for i, w := range s.wanted {
		names[i] = w.name()
	}
	slices.Sort(names)
	return strings.Join(slices.Compact(names), " ")
}

// normalize returns the platform in the form that containerd uses, so that different spellings of one platform
// are equal.
func (p platform) normalize() platform {
	p.OS = strings.ToLower(p.OS)
	p.Architecture = strings.ToLower(p.Architecture)
	p.Variant = strings.ToLower(p.Variant)

	switch p.Architecture {
	case "x86_64", "x86-64":
		p.Architecture = "amd64"
	case "i386":
		p.Architecture = "386"
	case "aarch64":
		p.Architecture = "arm64"
	case "armhf":
		p.Architecture = "arm"
		p.Variant = "v7"
	case "armel":
		p.Architecture = "arm"
		p.Variant = "v6"
	}

	// A variant that is only a number gets the prefix "v".
	isNumber := p.Variant != "" && strings.Trim(p.Variant, "0123456789.") == ""
	if isNumber {
		p.Variant = "v" + p.Variant
	}

	// The default variant is left out for arm64 and amd64, and is written out for arm.
	switch p.Architecture + "/" + p.Variant {
	case "arm64/v8", "amd64/v1":
		p.Variant = ""
	case "arm/": // arm without a variant
		p.Variant = "v7"
	}
	return p
}

// variantsNewestFirst lists the variants of the architectures in which a machine can run its own variant and all
// older ones. The oldest variant of amd64 is written as "", as normalize does.
var variantsNewestFirst = map[string][]string{
	"arm":   {"v8", "v7", "v6", "v5"},
	"amd64": {"v4", "v3", "v2", ""},
}

// compatiblePlatforms returns the platforms whose images a machine of platform p can run, the best first. The
// machine uses the first of these platforms that an index offers. p must be normalized.
func (p platform) compatiblePlatforms() []platform {
	if p.Architecture != "arm64" {
		return p.withOlderVariants()
	}

	// An arm64 machine can also run images for the default variant, and for 32-bit arm.
	list := []platform{p}
	if p.Variant != "" {
		list = append(list, platform{OS: p.OS, Architecture: "arm64"})
	}
	arm32 := platform{OS: p.OS, Architecture: "arm", Variant: "v8"}
	return append(list, arm32.withOlderVariants()...)
}

// withOlderVariants returns p, followed by the older variants of its architecture, if any are known.
func (p platform) withOlderVariants() []platform {
	variants := variantsNewestFirst[p.Architecture]
	own := slices.Index(variants, p.Variant)
	if own < 0 {
		return []platform{p}
	}

	var list []platform
	for _, variant := range variants[own:] {
		list = append(list, platform{OS: p.OS, Architecture: p.Architecture, Variant: variant})
	}
	return list
}

// subjectAnnotation is the annotation with which Docker's builder marks an attestation in an index. An
// attestation is an entry without a platform that describes one image of the index, for example how it was
// built. The value is the digest of that image.
const subjectAnnotation = "vnd.docker.reference.digest"

// annotatedEntry is an entry of an index, with the fields that determine whether it is selected.
type annotatedEntry struct {
	Digest      string
	Platform    platform
	Annotations map[string]string
}

func (e annotatedEntry) hasPlatform() bool { return e.Platform.name() != "" }

// bestEntries returns the entries with the best platform that a machine of the wanted platform can run.
func bestEntries(entries []annotatedEntry, wanted platform) []annotatedEntry {
	for _, candidate := range wanted.compatiblePlatforms() {
		var matches []annotatedEntry
		for _, entry := range entries {
			if entry.hasPlatform() && entry.Platform.normalize() == candidate {
				matches = append(matches, entry)
			}
		}
		if len(matches) > 0 {
			return matches
		}
	}
	return nil
}

// LeftOut returns the digests of the entries of an index that the selector does not select. An attestation is
// selected if its image is selected. Other entries without a platform are always selected. It returns nil if
// the index can't be parsed.
//
// LeftOut is not a method, because a method of PlatformSelector would become public API through pkg/registry.
func LeftOut(selector PlatformSelector, index []byte) map[string]bool {
	var doc struct{ Manifests []annotatedEntry }
	if selector.All() || json.Unmarshal(index, &doc) != nil {
		return nil
	}

	selected := map[string]bool{}
	for _, wanted := range selector.wanted {
		for _, entry := range bestEntries(doc.Manifests, wanted) {
			selected[entry.Digest] = true
		}
	}

	leftOut := map[string]bool{}
	for _, entry := range doc.Manifests {
		if entry.hasPlatform() && !selected[entry.Digest] {
			leftOut[entry.Digest] = true
		}
	}

	// An attestation is left out together with its image.
	for _, entry := range doc.Manifests {
		subject := entry.Annotations[subjectAnnotation]
		if !entry.hasPlatform() && leftOut[subject] {
			leftOut[entry.Digest] = true
		}
	}
	return leftOut
}

// SelectsNone reports whether no entry of an index is selected, because the index offers none of the
// platforms.
func (s PlatformSelector) SelectsNone(index []byte) bool {
	leftOut := LeftOut(s, index)
	if len(leftOut) == 0 {
		return false // Everything is selected, or the index is empty or invalid.
	}
	for _, entry := range platformEntries(index) {
		if !leftOut[entry.Digest] {
			return false
		}
	}
	return true
}

// removeUnselected removes the children that are not selected from parsed, which is the content of m. It
// returns their digests.
func (s PlatformSelector) removeUnselected(m Manifest, parsed *Parsed) (removed []string) {
	if s.All() || len(parsed.Children) == 0 {
		return nil
	}

	leftOut := LeftOut(s, m.Content)
	for _, child := range parsed.Children {
		if leftOut[child.GetDigest()] {
			removed = append(removed, child.GetDigest())
		}
	}
	parsed.Children = slices.DeleteFunc(parsed.Children, func(d *Descriptor) bool { return leftOut[d.GetDigest()] })
	return removed
}

// Walk is like the function Walk, but skips the manifests of platforms that are not selected.
func (s PlatformSelector) Walk(ctx context.Context, get GetFunc, root *Descriptor, visit VisitFunc) error {
	w := walker{get: get, visit: visit, selector: s, seen: map[string]bool{}}
	return w.walk(ctx, root, 0 /* depth */)
}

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

// ParsePlatforms reads platforms as OS/ARCHITECTURE[/VARIANT].
func ParsePlatforms(names []string) (PlatformSelector, error) {
	var p PlatformSelector
	for _, name := range names {
		parts := strings.Split(name, "/")
		if len(parts) < 2 || len(parts) > 3 || slices.Contains(parts, "") {
			return PlatformSelector{}, fmt.Errorf("%q is not a platform; write OS/ARCHITECTURE[/VARIANT], "+
				"such as linux/arm64: %w", clean(name), ErrInvalid)
		}
		w := platform{OS: parts[0], Architecture: parts[1]}
		if len(parts) == 3 {
			w.Variant = parts[2]
		}
		p.wanted = append(p.wanted, w.normal())
	}
	return p, nil
}

// All reports whether everything is selected.
func (s PlatformSelector) All() bool { return len(s.wanted) == 0 }

// String returns the sorted platforms in normal form; empty: all.
func (s PlatformSelector) String() string {
	names := make([]string, len(s.wanted))
	for i, w := range s.wanted {
		names[i] = w.name()
	}
	slices.Sort(names)
	return strings.Join(slices.Compact(names), " ")
}

// normal returns a platform in the form of containerd, so that equal platforms are written equally.
func (p platform) normal() platform {
	p = platform{strings.ToLower(p.OS), strings.ToLower(p.Architecture), strings.ToLower(p.Variant)}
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
	if p.Variant != "" && strings.Trim(p.Variant, "0123456789.") == "" {
		p.Variant = "v" + p.Variant
	}
	switch p.Architecture + "/" + p.Variant {
	case "arm64/v8", "amd64/v1":
		p.Variant = ""
	case "arm/":
		p.Variant = "v7"
	}
	return p
}

// runs returns the platforms that a machine can run, best first. It uses the first of these that an index
// has.
func (p platform) runs() []platform {
	variants := map[string][]string{
		"arm":   {"v8", "v7", "v6", "v5"},
		"amd64": {"v4", "v3", "v2", ""},
	}[p.Architecture]
	i := slices.Index(variants, p.Variant)
	if i < 0 {
		list := []platform{p}
		if p.Architecture == "arm64" {
			if p.Variant != "" {
				list = append(list, platform{p.OS, "arm64", ""})
			}
			list = append(list, platform{p.OS, "arm", "v8"}.runs()...)
		}
		return list
	}
	var list []platform
	for _, v := range variants[i:] {
		list = append(list, platform{p.OS, p.Architecture, v})
	}
	return list
}

// subjectAnnotation is the annotation with the digest of an attestation's image in an index, as Docker's
// builder writes it.
const subjectAnnotation = "vnd.docker.reference.digest"

type selectable struct {
	Digest      string
	Platform    platform
	Annotations map[string]string
}

// LeftOut returns the digests in an index that are not selected. An attestation is selected with its image.
// Entries without a platform are selected. It is not a method, because a method would be public.
func LeftOut(s PlatformSelector, index []byte) map[string]bool {
	var doc struct{ Manifests []selectable }
	if s.All() || json.Unmarshal(index, &doc) != nil {
		return nil
	}
	selected := map[string]bool{}
	out := map[string]bool{}
	for _, w := range s.wanted {
		for _, r := range w.runs() {
			found := false
			for _, m := range doc.Manifests {
				if m.Platform.name() != "" && m.Platform.normal() == r {
					selected[m.Digest] = true
					found = true
				}
			}
			if found {
				break
			}
		}
	}
	for _, m := range doc.Manifests {
		if m.Platform.name() != "" && !selected[m.Digest] {
			out[m.Digest] = true
		}
	}
	for _, m := range doc.Manifests {
		if subject := m.Annotations[subjectAnnotation]; m.Platform.name() == "" && out[subject] {
			out[m.Digest] = true
		}
	}
	return out
}

// SelectsNone reports whether nothing in an index is selected, because it has none of the platforms.
func (s PlatformSelector) SelectsNone(index []byte) bool {
	out := LeftOut(s, index)
	return len(out) > 0 && !slices.ContainsFunc(platformEntries(index),
		func(e platformEntry) bool { return !out[e.Digest] })
}

// removeUnselected removes the entries of an index that are not selected, and returns them.
func (s PlatformSelector) removeUnselected(m Manifest, parsed *Parsed) (left []string) {
	if s.All() || len(parsed.Children) == 0 {
		return nil
	}
	out := LeftOut(s, m.Content)
	parsed.Children = slices.DeleteFunc(parsed.Children, func(d *Descriptor) bool {
		if out[d.GetDigest()] {
			left = append(left, d.GetDigest())
		}
		return out[d.GetDigest()]
	})
	return left
}

// Walk is like the function Walk, for the selected manifests.
func (s PlatformSelector) Walk(ctx context.Context, get GetFunc, root *Descriptor, visit VisitFunc) error {
	w := walker{get: get, visit: visit, selection: s, seen: map[string]bool{}}
	return w.walk(ctx, root, 0)
}

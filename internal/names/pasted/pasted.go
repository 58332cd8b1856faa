// Package pasted reads the names of images as people copy them: from a docker command, a Kubernetes manifest, or the
// address of a page of Harbor or of fanout. It doesn't check names, and it is pure.
package pasted

import (
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

// Name is what a text says of an image.
type Name struct {
	// Host of a registry; empty if there is none.
	Host string
	// Maybe: Host may as well be the first part of the repository's name, since it has neither a port nor a scheme.
	Maybe bool
	// Repository without Host.
	Repository string
	// Page: the text is the address of a page of Harbor. Such an address has the number of the project instead of
	// its name, so Repository is only the rest of the name.
	Page bool
	// Tag and Digest are empty if the text has none.
	Tag, Digest string

	text string
}

var (
	// harborPage matches the address of the page of a repository or an artifact.
	harborPage = regexp.MustCompile(`/harbor/projects/[0-9]+/repositories/([^/?#]+)`)
	// ownPage matches the address of a page of fanout itself, about an image or an image at a site.
	ownPage = regexp.MustCompile(`^https?://[^#]*#/(?:ref|why/[^/]+)/(.+)$`)
	digest  = regexp.MustCompile(`sha256:[0-9a-f]{64}`)
	port    = regexp.MustCompile(`^(\[[0-9a-fA-F:]+\]|[A-Za-z0-9.-]+)(:[0-9]+)?$`)
)

// Parse reads a name. Every text has a meaning; whether the names in it are valid is for the caller to check.
func Parse(text string) Name {
	text = reference(text)
	if m := ownPage.FindStringSubmatch(text); m != nil {
		if plain, err := url.PathUnescape(m[1]); err == nil {
			text = plain
		}
	}
	if digest.FindString(text) == text && text != "" {
		return Name{Digest: text, text: text}
	}
	if m := harborPage.FindStringSubmatch(text); m != nil {
		n := Name{Repository: m[1], Page: true, Digest: digest.FindString(text), text: text}
		for range 2 { // Harbor escapes the slashes of a name twice
			if plain, err := url.PathUnescape(n.Repository); err == nil {
				n.Repository = plain
			}
		}
		return n
	}
	n := Name{text: text}
	_, rest, address := strings.Cut(text, "://")
	if address {
		text = strings.TrimSuffix(rest, "/")
	}
	text, n.Digest, _ = strings.Cut(text, "@")
	if first, rest, nested := strings.Cut(text, "/"); nested {
		certain := address || isHost(first)
		if certain || strings.Contains(first, ".") {
			n.Host = first
			n.Maybe = !certain
			text = rest
		}
	}
	slash := strings.LastIndexByte(text, '/') + 1
	n.Repository = text
	if i := strings.IndexByte(text[slash:], ':'); i >= 0 && slash+i+1 < len(text) {
		n.Repository = text[:slash+i]
		n.Tag = text[slash+i+1:]
	}
	return n
}

// reference returns the word of a text that names the image.
func reference(text string) string {
	words := strings.Fields(text)
	if len(words) == 0 {
		return ""
	}
	if len(words) > 1 && !slices.Contains(words, "pull") && !slices.Contains(words, "image:") {
		return strings.TrimSpace(text)
	}
	return strings.Trim(words[len(words)-1], "\"'`")
}

// isHost reports whether the first part of a name can't be a part of a repository.
func isHost(part string) bool {
	if _, err := netip.ParseAddr(strings.Trim(part, "[]")); err == nil || part == "localhost" {
		return true
	}
	return strings.Contains(part, ":") && port.MatchString(part)
}

// Whole returns the name of the repository as it stands there: with Host if that may be a part of it.
func (n Name) Whole() string {
	if n.Maybe {
		return n.Host + "/" + n.Repository
	}
	return n.Repository
}

// String returns a text with the same meaning, in the shortest form.
func (n Name) String() string {
	if n.Page {
		return n.text
	}
	return Join(n.Whole(), n.Tag, n.Digest)
}

// Join returns a reference. Tag and digest may be empty.
func Join(repository, tag, digest string) string {
	text := repository
	if tag != "" {
		text += ":" + tag
	}
	switch {
	case digest != "" && text != "":
		text += "@" + digest
	case digest != "":
		text = digest
	}
	return text
}

// pin matches the tag of a pin in a ref, also with its digest after it.
var pin = regexp.MustCompile(`:fanout-pin\.([0-9a-f]{64})(?:@sha256:[0-9a-f]{64})?`)

// Pins returns a text in which the refs of pins are written as people know them: REPOSITORY@DIGEST.
func Pins(text string) string {
	if !strings.Contains(text, ":fanout-pin.") {
		return text
	}
	return pin.ReplaceAllString(text, "@sha256:$1")
}

// WithoutPull returns the arguments of a command without the words of a docker command before a reference.
func WithoutPull(args []string) []string {
	for i := 0; i+2 < len(args); i++ {
		tool := args[i]
		ref := args[i+2]
		if slices.Contains([]string{"docker", "podman", "nerdctl", "crictl"}, tool) && args[i+1] == "pull" &&
			strings.ContainsAny(ref, "/:") {
			return slices.Concat(args[:i], args[i+2:])
		}
	}
	return args
}

// Finder returns a search for images by a part of their name or digest, or by a reference that was pasted.
func Finder(text string) func(ref, digest string) bool {
	if text == "" {
		return func(string, string) bool { return true }
	}
	p := Parse(strings.ToLower(text))
	names := []string{Join(p.Whole(), p.Tag, ""), Join(p.Repository, p.Tag, "")}
	return func(ref, digest string) bool {
		ref = strings.ToLower(ref + " " + digest)
		return strings.Contains(digest, p.Digest) && slices.ContainsFunc(names, func(name string) bool {
			return strings.Contains(ref, name)
		})
	}
}

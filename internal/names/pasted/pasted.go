// Package pasted parses the names of images in the forms in which people copy them: from a docker command,
// from a Kubernetes manifest, or as the URL of a web page of Harbor or of fanout. It does not validate the
// names. Its functions depend only on their arguments.
package pasted

import (
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

// Name holds the parts of an image's name that Parse has found in a text.
type Name struct {
	// Host is the host of the registry. It is empty if the text has none.
	Host string
	// HostIsAmbiguous is true if Host may also be the first part of the repository's name, as in my.team/web.
	// Host is ambiguous if it has a dot, but no port and no scheme, and is not an IP address.
	HostIsAmbiguous bool
	// Repository is the name of the repository, without Host.
	Repository string
	// IsHarborPage is true if the text is the URL of a web page of Harbor. Such a URL has the number of the
	// project instead of its name, so Repository lacks the project.
	IsHarborPage bool
	// Tag and Digest are empty if the text has none.
	Tag, Digest string

	// text is the reference that was parsed.
	text string
}

var (
	// harborPage matches the URL of Harbor's page for a repository or an artifact.
	harborPage = regexp.MustCompile(`/harbor/projects/[0-9]+/repositories/([^/?#]+)`)

	// fanoutPage matches the URL of fanout's page for an image, or for an image at a site.
	fanoutPage = regexp.MustCompile(`^https?://[^#]*#/(?:ref|why/[^/]+)/(.+)$`)
	// digestPattern matches a SHA-256 digest anywhere in a text.
	digestPattern = regexp.MustCompile(`sha256:[0-9a-f]{64}`)
	// hostAndPort matches a host name or a bracketed IPv6 address, with an optional port.
	hostAndPort = regexp.MustCompile(`^(\[[0-9a-fA-F:]+\]|[A-Za-z0-9.-]+)(:[0-9]+)?$`)
)

// Parse splits a text into the parts of an image's name. It never fails. The caller must check whether the
// parts are valid.
func Parse(text string) Name {
	text = extractReference(text)
	// The URL of a page of fanout ends with an escaped reference.
	if m := fanoutPage.FindStringSubmatch(text); m != nil {
		if unescaped, err := url.PathUnescape(m[1]); err == nil {
			text = unescaped
		}
	}

	isBareDigest := text != "" && digestPattern.FindString(text) == text
	if isBareDigest {
		return Name{Digest: text, text: text}
	}
	if m := harborPage.FindStringSubmatch(text); m != nil {
		return Name{
			Repository:   unescapeHarborName(m[1]),
			IsHarborPage: true,
			Digest:       digestPattern.FindString(text),
			text:         text,
		}
	}
	return parseReference(text)
}

// unescapeHarborName decodes the name of a repository in a URL of Harbor, which escapes its slashes twice.
func unescapeHarborName(name string) string {
	for range 2 {
		if unescaped, err := url.PathUnescape(name); err == nil {
			name = unescaped
		}
	}
	return name
}

// parseReference parses a text of the form [scheme://][host/]repository[:tag][@digest].
func parseReference(text string) Name {
	n := Name{text: text}

	rest := text
	_, afterScheme, hasScheme := strings.Cut(text, "://")
	if hasScheme {
		rest = strings.TrimSuffix(afterScheme, "/")
	}
	rest, n.Digest, _ = strings.Cut(rest, "@")

	if first, afterFirst, hasSlash := strings.Cut(rest, "/"); hasSlash {
		switch {
		case hasScheme || isHost(first):
			n.Host = first
			rest = afterFirst
		case strings.Contains(first, "."):
			n.Host = first
			n.HostIsAmbiguous = true
			rest = afterFirst
		}
	}

	n.Repository, n.Tag = cutTag(rest)
	return n
}

// cutTag splits repository[:tag]. A colon begins the tag only if it is in the last part of the name, and is
// followed by something.
func cutTag(text string) (repository, tag string) {
	lastPart := text[strings.LastIndexByte(text, '/')+1:]
	_, tag, _ = strings.Cut(lastPart, ":")
	if tag == "" {
		return text, ""
	}
	return strings.TrimSuffix(text, ":"+tag), tag
}

// extractReference returns the word of a text that names the image, without quotes. In a pull command or an
// "image:" line of a manifest, that is the last word. Any other text of several words is returned whole.
func extractReference(text string) string {
	words := strings.Fields(text)
	if len(words) == 0 {
		return ""
	}
	if len(words) == 1 || slices.Contains(words, "pull") || slices.Contains(words, "image:") {
		return strings.Trim(words[len(words)-1], "\"'`")
	}
	return strings.TrimSpace(text)
}

// isHost reports whether the first part of a name is certainly a host: an IP address, localhost, or a name
// with a port.
func isHost(part string) bool {
	if _, err := netip.ParseAddr(strings.Trim(part, "[]")); err == nil || part == "localhost" {
		return true
	}
	return strings.Contains(part, ":") && hostAndPort.MatchString(part)
}

// FullRepository returns the name of the repository as it was written. It includes Host if that may be a part
// of the name.
func (n Name) FullRepository() string {
	if n.HostIsAmbiguous {
		return n.Host + "/" + n.Repository
	}
	return n.Repository
}

// String returns the shortest text for the name. It leaves out a Host that is not ambiguous.
func (n Name) String() string {
	if n.IsHarborPage { // Repository lacks the project, so only the URL identifies the image
		return n.text
	}
	return Join(n.FullRepository(), n.Tag, n.Digest)
}

// Join returns the reference repository:tag@digest. tag and digest may be empty.
func Join(repository, tag, digest string) string {
	text := repository
	if tag != "" {
		text += ":" + tag
	}

	if digest == "" {
		return text
	}
	if text == "" {
		return digest
	}
	return text + "@" + digest
}

// pinTag matches the tag of a pin in a ref, and the digest that may follow it. A pin is an image that is
// published by its digest. fanout stores it under a tag that contains the digest.
var pinTag = regexp.MustCompile(`:fanout-pin\.([0-9a-f]{64})(?:@sha256:[0-9a-f]{64})?`)

// FormatPins returns text with the refs of pins in the form that people know: REPOSITORY@DIGEST.
func FormatPins(text string) string {
	if !strings.Contains(text, ":fanout-pin.") {
		return text
	}
	return pinTag.ReplaceAllString(text, "@sha256:$1")
}

// WithoutPull returns the arguments of a command without words such as "docker pull" that were pasted together
// with a reference.
func WithoutPull(args []string) []string {
	for i := 0; i+2 < len(args); i++ {
		tool := args[i]
		ref := args[i+2]
		isPull := slices.Contains([]string{"docker", "podman", "nerdctl", "crictl"}, tool) && args[i+1] == "pull"
		if isPull && strings.ContainsAny(ref, "/:") {
			return slices.Concat(args[:i], args[i+2:])
		}
	}
	return args
}

// Finder returns a function that reports whether an image matches a search text. The text may be a part of the
// image's name or digest, or a pasted reference. An empty text matches all images.
func Finder(text string) func(ref, digest string) bool {
	if text == "" {
		return func(string, string) bool { return true }
	}

	parsed := Parse(strings.ToLower(text))

	// An ambiguous host may or may not be a part of the repository's name, so both forms are tried.
	const noDigest = "" // the digest is compared separately
	withHost := Join(parsed.FullRepository(), parsed.Tag, noDigest)
	withoutHost := Join(parsed.Repository, parsed.Tag, noDigest)

	return func(ref, digest string) bool {
		if !strings.Contains(digest, parsed.Digest) {
			return false
		}
		// Parse takes a fragment of a digest for a name, so look for the name in the digest too.
		searched := strings.ToLower(ref + " " + digest)
		return strings.Contains(searched, withHost) || strings.Contains(searched, withoutHost)
	}
}

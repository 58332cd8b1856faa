package embedded

import (
	"net/http"
	"strings"
)

// isCheckBeforePush reports whether a request for a manifest may be a check before a push. With such a HEAD
// request, a client finds out whether it can skip pushing the manifest. If the storage lacks the manifest, the
// client must get a 404, even if the registry could fetch the manifest from elsewhere.
//
// A node begins a pull with the same HEAD request. So the result is a guess from the known behaviour of each
// client.
func (g *gate) isCheckBeforePush(r *http.Request) bool {
	if r.Method != http.MethodHead {
		return false
	}

	// containerd, Docker and BuildKit end the list of accepted types with */*. Before a push, the only other
	// entry is the type that they push. Before a pull, they accept several.
	types := acceptedTypes(r)
	lastType := strings.TrimSpace(types[len(types)-1])
	if lastType == "*/*" {
		return len(types) == 2
	}

	userAgent := r.UserAgent()
	anybodyMayPush := g.isOpen
	if strings.Contains(userAgent, "go-containerregistry") {
		// This library logs in before its first request. So a client that is logged in as a user may be about
		// to push.
		if caller, _ := g.authenticate(r, g.currentRules()); caller.isUser {
			return true
		}
		// crane, which uses the library, pushes without a login if it may, so assume a push. A wrong guess is
		// harmless: when crane pulls, it tries GET after a HEAD that finds nothing.
		return anybodyMayPush && strings.HasPrefix(userAgent, "crane")
	}

	if logsInAfterRefusal(userAgent) {
		// The request does not show whether the client may push. Assume a push if the client could make one.
		hasUsers := g.users != nil
		return anybodyMayPush || hasUsers
	}
	return false
}

// acceptedTypes returns the entries of all Accept headers of r. Without such a header, it returns one empty
// entry.
func acceptedTypes(r *http.Request) []string {
	all := strings.Join(r.Header.Values("Accept"), ",")
	return strings.Split(all, ",")
}

// logsInAfterRefusal reports whether a client is known to send its login only after a request was refused.
func logsInAfterRefusal(userAgent string) bool {
	return strings.HasPrefix(userAgent, "oras/") ||
		strings.HasPrefix(userAgent, "regclient/") ||
		strings.HasPrefix(userAgent, "Helm/")
}

package embedded

import (
	"net/http"
	"strings"
)

// isCheckBeforePush reports whether a request for a manifest may be a check before a push. With such a check,
// a client finds out whether it can skip pushing the manifest. If the storage lacks the manifest, the client
// must get a 404, so answerMisses must not serve it.
//
// A node begins a pull with the same HEAD request. So the result is a guess from the known behaviour of each
// client.
//
// An "open" registry has no Auth, so everybody may push to it.
func (g *gate) isCheckBeforePush(r *http.Request) bool {
	if r.Method != http.MethodHead {
		return false
	}

	userAgent := r.UserAgent()
	acceptedTypes := strings.Split(strings.Join(r.Header.Values("Accept"), ","), ",")
	isFrom := func(product string) bool { return strings.HasPrefix(userAgent, product) }

	switch {
	case strings.TrimSpace(acceptedTypes[len(acceptedTypes)-1]) == "*/*":
		// containerd, Docker and BuildKit end the list with */*. Before a push, the only other entry is the
		// type that they push, so the list has exactly two entries.
		return len(acceptedTypes) == 2
	case strings.Contains(userAgent, "go-containerregistry"):
		// This library logs in before its first request. So a client that is logged in as a user may be about
		// to push.
		caller, _ := g.authenticate(r, g.currentRules())
		if caller.isUser {
			return true
		}

		// At an open registry, crane pushes without a login, so assume a push. A wrong guess is harmless: when
		// crane pulls, it tries GET after a HEAD that finds nothing.
		return g.isOpen && isFrom("crane")
	case isFrom("oras/"), isFrom("regclient/"), isFrom("Helm/"):
		// These clients log in only after a refusal, so the request does not show whether they may push.
		// Assume a push if the registry is open or has users who could log in.
		return g.isOpen || g.users != nil
	}
	return false
}

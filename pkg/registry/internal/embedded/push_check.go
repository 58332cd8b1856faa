package embedded

import (
	"net/http"
	"strings"
)

// isCheckBeforePush reports whether a request for a manifest may come from a client that checks whether it can
// skip pushing that manifest. Such a client must not be served a manifest that the storage lacks (see
// answerMisses), or it would skip the push. Nodes begin their pulls with the same HEAD request, so the two can
// only be distinguished by the known behaviour of each client.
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
		// containerd, Docker and BuildKit end the list with */*. Before a push, they add only the type that they push.
		return len(acceptedTypes) == 2
	case strings.Contains(userAgent, "go-containerregistry"):
		// This library logs in first, so the request shows whether the client may push. crane needs no login at an
		// open registry, but when it pulls, it tries GET after a HEAD that finds nothing.
		caller, _ := g.authenticate(r, g.currentRules())
		if caller.isUser {
			return true
		}
		return g.isOpen && isFrom("crane")
	case isFrom("oras/"), isFrom("regclient/"), isFrom("Helm/"):
		// These clients log in only after a refusal, so any of them may be about to push.
		return g.isOpen || g.users != nil
	}
	return false
}

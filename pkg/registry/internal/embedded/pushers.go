package embedded

import (
	"net/http"
	"strings"
)

// isCheckBeforePush reports whether a request for a manifest may come from a client that checks whether it can
// skip pushing that manifest. Nodes begin their pulls with the same HEAD request, so the two can only be
// distinguished by the known behaviour of each client.
func (g *gate) isCheckBeforePush(r *http.Request) bool {
	if r.Method != http.MethodHead {
		return false
	}

	agent := r.UserAgent()
	accepted := strings.Split(strings.Join(r.Header.Values("Accept"), ","), ",")
	isFrom := func(product string) bool { return strings.HasPrefix(agent, product) }

	switch {
	case strings.TrimSpace(accepted[len(accepted)-1]) == "*/*":
		return len(accepted) == 2 // containerd, Docker and BuildKit name only the type that they push
	case strings.Contains(agent, "go-containerregistry"): // it logs in first, and crane uses GET if a HEAD finds nothing
		caller, _ := g.authenticate(r, g.currentRules())
		return caller.isUser || g.isOpen && isFrom("crane")
	case isFrom("oras/"), isFrom("regclient/"), isFrom("Helm/"): // they log in only after a refusal
		return g.isOpen || g.users != nil
	}
	return false
}

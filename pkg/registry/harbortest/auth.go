package harbortest

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"time"
)

// access describes the caller of a request and, with a token, its rights.
func (h *Harbor) access(r *http.Request) (g grant, known bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.knobs.Open {
		return grant{user: true}, true
	}
	if user, password, ok := r.BasicAuth(); ok {
		return grant{user: true, actions: h.pullOnly(user)}, h.accepts(user, password) || h.administrates(r)
	}
	token, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	if !ok {
		return grant{}, false
	}
	g, ok = h.tokens[token]
	return g, ok && time.Now().Before(g.expires)
}

// may reports whether the request may do action in repo. If not, it has sent the response.
func (h *Harbor) may(w http.ResponseWriter, r *http.Request, repo, action string) bool {
	g, known := h.access(r)
	k := h.behaviour()
	h.mu.Lock()
	lost := h.rightsLost() && !h.administrates(r)
	project := h.projects[grantedFor(repo, k)]
	isPublic := project != nil && project.Metadata["public"] == "true"
	h.mu.Unlock()

	if k.AnonymousPulls && isPublic && action == "pull" {
		return true
	}
	if !lost && (action != "delete" || k.DeleteRight || k.Plain) {
		if known && (g.user && g.actions == nil || strings.Contains(g.actions[grantedFor(repo, k)], action)) {
			return true
		}
	}
	scope := action
	if action == "push" {
		scope = "pull,push"
	}
	h.challenge(w, r, "repository:"+repo+":"+scope,
		fmt.Sprintf("unauthorized to access repository: %s, action: %s", repo, action))
	return false
}

// grantedFor returns what a token is for: Harbor accepts it for all repositories of the project.
func grantedFor(repo string, k Knobs) string {
	if k.Plain {
		return repo
	}
	project, _, _ := strings.Cut(repo, "/")
	return project
}

// challenge responds with 401. Harbor names its token service only if the request had no credentials.
func (h *Harbor) challenge(w http.ResponseWriter, r *http.Request, scope, why string) {
	value := fmt.Sprintf(`Bearer realm="%s/service/token",service="harbor-registry"`, ownURL(r))
	if scope != "" {
		value += fmt.Sprintf(`,scope=%q`, scope)
	}
	if k := h.behaviour(); k.BasicChallenge || !k.Plain && r.Header.Get("Authorization") != "" {
		value = `Basic realm="harbor"`
	}
	w.Header().Set("WWW-Authenticate", value)
	fail(w, http.StatusUnauthorized, "UNAUTHORIZED", why+": "+why)
}

// token issues a token to everyone. If the credentials are wrong or the project is missing, the token has no
// rights.
func (h *Harbor) token(w http.ResponseWriter, r *http.Request) {
	user, password, _ := r.BasicAuth()
	h.mu.Lock()
	g := grant{actions: map[string]string{}, expires: time.Now().Add(30 * time.Minute)}
	good := h.accepts(user, password) || h.administrates(r)
	g.user = good
	for _, scope := range r.URL.Query()["scope"] {
		parts := strings.SplitN(scope, ":", 3)
		if !good || len(parts) != 3 || parts[0] != "repository" {
			continue
		}
		name := grantedFor(parts[1], h.knobs)
		switch {
		case h.knobs.Plain:
			g.actions[name] = parts[2]
		case h.pullOnly(user) != nil:
			g.actions[name] = h.pullOnly(user)[name]
		case h.projects[name] != nil:
			// Whatever scope is requested, Harbor grants all rights of the account.
			g.actions[name] = "pull,push,delete"
		}
	}
	token := rand.Text()
	h.tokens[token] = g
	h.mu.Unlock()
	w.Header().Set("Content-Type", jsonType)
	_ = json.NewEncoder(w).Encode(map[string]any{"token": token, "access_token": "", "expires_in": 1800,
		"issued_at": time.Now().UTC().Format(time.RFC3339)})
}

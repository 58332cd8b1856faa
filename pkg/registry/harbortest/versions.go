package harbortest

import (
	"net/http"
	"slices"

	"github.com/fanout-io/fanout/internal/names/harborversion"
)

// What earlier versions do differently is taken from their source code, and not compared with their responses.

// before reports whether the version is older than 2.minor.patch.
func (k Knobs) before(minor, patch int) bool { return harborversion.Before(k.Version, 2, minor, patch) }

// storesRight reports whether an account can be stored with a right. Before 2.10, Harbor stores any.
func (k Knobs) storesRight(r right) bool {
	switch {
	case k.before(10, 0):
		return true
	case r.resource == "quota" && k.before(10, 1), r.resource == "robot" && k.before(12, 0):
		return false
	}
	return slices.Contains(grantable, r)
}

// rightsLost reports whether the robot account has no rights in projects: before 2.10 that is so if the administrator gave
// it a system right. h.mu is held.
func (h *Harbor) rightsLost() bool {
	return h.knobs.before(10, 0) && h.account.others != nil && slices.ContainsFunc(h.rights(), func(r right) bool { return r.system })
}

// hidesProject reports whether the caller may not read a project: before 2.8 the right for that has no effect. h.mu is
// held.
func (h *Harbor) hidesProject(r *http.Request, p *Project) bool {
	return (h.knobs.before(8, 0) || h.rightsLost()) && p.Metadata["public"] != "true" && !h.administrates(r)
}

// unrecognized is the response of Harbor to a path below /v2/ that it does not know.
func unrecognized(w http.ResponseWriter, r *http.Request) {
	w.Header()["Www-Authenticate"] = []string{""}
	why := "un-recognized request: " + r.Method + " " + r.URL.Path
	fail(w, http.StatusUnauthorized, "UNAUTHORIZED", why+": "+why)
}

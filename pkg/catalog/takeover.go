package catalog

import (
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/revocation"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Takeover lets sites in shadow mode change repositories that a replication rule of Harbor filled before.
//
// It is stored as a revocation: what is revoked is the right of the rule to fill these repositories. So it reaches
// every group with the access table, and is signed with it. Agents of earlier versions, which have no shadow mode, take
// it for the revocation of a certificate that nobody has.
type Takeover struct {
	// Rule is the name of the rule in Harbor.
	Rule string
	// Sites are the names of the sites to which the rule sent images.
	Sites []string
	// Repository is a pattern of names at headquarters.
	Repository string
	// At is when it was taken over; zero if that is not known. It is not part of the ID.
	At time.Time
}

// ID returns the ID of the revocation.
func (t Takeover) ID() string {
	return revocation.CutoverPrefix + url.Values{"rule": {t.Rule}, "site": t.Sites, "repository": {t.Repository}}.Encode()
}

// Validate returns an error if a takeover can't be stored.
func (t Takeover) Validate() error {
	switch {
	case t.Rule == "" || len(t.Sites) == 0 || slices.Contains(t.Sites, ""):
		return refuse(ErrInvalid, "a takeover needs a rule and its sites")
	case len(t.ID()) > 2*maxText:
		return refuse(ErrInvalid, "rule %s: the names of its %d sites are too long", quote(t.Rule), len(t.Sites))
	}
	return ValidatePattern(t.Repository)
}

// Has reports whether a takeover is about a repository of a site.
func (t Takeover) Has(site, repository string) bool {
	return slices.Contains(t.Sites, site) && MatchPatterns([]string{t.Repository}, nil, repository)
}

// IsTakeover reports whether a revocation is a takeover.
func IsTakeover(r *catalogv1.Revocation) bool {
	return strings.HasPrefix(r.GetId(), revocation.CutoverPrefix)
}

// Takeovers returns what fanout has taken over from Harbor.
func Takeovers(a *catalogv1.Access) (out []Takeover) {
	for _, r := range a.GetRevocations() {
		text, ok := strings.CutPrefix(r.GetId(), revocation.CutoverPrefix)
		if !ok {
			continue
		}
		if v, err := url.ParseQuery(text); err == nil {
			t := Takeover{Rule: v.Get("rule"), Sites: v["site"], Repository: v.Get("repository")}
			if r.GetAt() != nil {
				t.At = r.GetAt().AsTime()
			}
			out = append(out, t)
		}
	}
	return out
}

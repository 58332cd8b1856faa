package catalog

import (
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/revocation"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Takeover records that fanout has taken over repositories from a replication rule of Harbor. Sites in shadow
// mode, which otherwise only compare and report, may change these repositories.
//
// A takeover is stored as a revocation, namely of the rule's right to fill these repositories. So it reaches
// every group as a part of the access table, and is signed with that table. Agents of earlier versions, which
// have no shadow mode, treat it as the revocation of a certificate that nobody has.
type Takeover struct {
	// Rule is the name of the rule in Harbor.
	Rule string
	// Sites are the names of the sites to which the rule sent images.
	Sites []string
	// Repository is a pattern that matches the names of the repositories at headquarters.
	Repository string
	// At is the time of the takeover, or zero if that is not known. It is not part of the ID.
	At time.Time
}

// ID returns the ID of the revocation that stores the takeover. It encodes all fields except At.
func (t Takeover) ID() string {
	fields := url.Values{"rule": {t.Rule}, "site": t.Sites, "repository": {t.Repository}}
	return revocation.CutoverPrefix + fields.Encode()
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

// Has reports whether the takeover includes a repository at a site.
func (t Takeover) Has(site, repository string) bool {
	return slices.Contains(t.Sites, site) && MatchPatterns([]string{t.Repository}, nil, repository)
}

// IsTakeover reports whether a revocation is a takeover.
func IsTakeover(r *catalogv1.Revocation) bool {
	return strings.HasPrefix(r.GetId(), revocation.CutoverPrefix)
}

// Takeovers returns the takeovers in an access table. It skips a revocation whose ID it can't parse.
func Takeovers(a *catalogv1.Access) (out []Takeover) {
	for _, r := range a.GetRevocations() {
		text, ok := strings.CutPrefix(r.GetId(), revocation.CutoverPrefix)
		if !ok {
			continue
		}
		fields, err := url.ParseQuery(text)
		if err != nil {
			continue
		}

		t := Takeover{Rule: fields.Get("rule"), Sites: fields["site"], Repository: fields.Get("repository")}
		if r.GetAt() != nil {
			t.At = r.GetAt().AsTime()
		}
		out = append(out, t)
	}
	return out
}

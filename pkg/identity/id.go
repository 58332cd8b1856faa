package identity

import (
	"crypto/x509"
	"fmt"
	"strings"

	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/svid/x509svid"

	"github.com/fanout-io/fanout/internal/text/phrase"
)

// These constants limit the length of names. X.509 has no such limits, but logs, metrics and file names do.
const (
	MaxSegment = 63  // bytes in the name of a site or user and in each part of a group's path
	MaxGroup   = 255 // bytes in a group's path
)

// ID identifies an agent (Group and Site) or a person (User, and Group if the person belongs to one group).
type ID struct {
	Group string // path, such as hq/guangdong
	Site  string
	User  string
}

// IsSite reports whether the ID belongs to an agent.
func (id ID) IsSite() bool { return id.Site != "" }

// IsUser reports whether the ID belongs to a person.
func (id ID) IsUser() bool { return id.User != "" }

// String returns the path of the SPIFFE ID without the leading slash, such as group/hq/site/hq-a, or "" for
// the zero ID.
func (id ID) String() string {
	var parts []string
	if id.Group != "" {
		parts = append(parts, "group", id.Group)
	}
	if id.Site != "" {
		parts = append(parts, "site", id.Site)
	}
	if id.User != "" {
		parts = append(parts, "user", id.User)
	}
	return strings.Join(parts, "/")
}

// Validate returns an error that wraps ErrID if the ID is not valid.
func (id ID) Validate() error {
	switch {
	case id.Site == "" && id.User == "":
		return fmt.Errorf("%w: it names neither a site nor a user", ErrID)
	case id.Site != "" && id.User != "":
		return fmt.Errorf("%w: it names both a site and a user", ErrID)
	case id.Site != "" && id.Group == "":
		return fmt.Errorf("%w: site %q has no group", ErrID, id.Site)
	case len(id.Group) > MaxGroup:
		return fmt.Errorf("%w: the group is longer than %d bytes", ErrID, MaxGroup)
	}

	if id.Group != "" {
		for part := range strings.SplitSeq(id.Group, "/") {
			if err := checkSegment("group", part); err != nil {
				return err
			}
		}
	}

	if id.Site != "" {
		return checkSegment("site", id.Site)
	}
	return checkSegment("user", id.User)
}

// checkSegment returns an error unless s is a valid segment of the path of a SPIFFE ID. what is "group",
// "site" or "user", for use in the error.
func checkSegment(what, s string) error {
	if len(s) > MaxSegment {
		return fmt.Errorf("%w: part of the %s is longer than %d bytes", ErrID, what, MaxSegment)
	}
	if err := spiffeid.ValidatePathSegment(s); err != nil {
		return fmt.Errorf("%w: %s %q: %w", ErrID, what, s, err)
	}
	return nil
}

// URI returns the full SPIFFE ID in a trust domain.
func (id ID) URI(trustDomain string) (string, error) {
	if err := id.Validate(); err != nil {
		return "", err
	}
	td, err := parseTrustDomain(trustDomain)
	if err != nil {
		return "", err
	}
	return td.IDString() + "/" + id.String(), nil
}

// ParseID parses a full SPIFFE ID. It accepts exactly the output of ID.URI.
func ParseID(uri string) (id ID, trustDomain string, err error) {
	s, err := spiffeid.FromString(uri)
	if err != nil {
		return ID{}, "", fmt.Errorf("%w: %q: %w", ErrID, clip(uri), err)
	}
	id, err = fromSPIFFE(s)
	if err != nil {
		return ID{}, "", err
	}
	return id, s.TrustDomain().Name(), nil
}

// fromSPIFFE converts a SPIFFE ID to an ID. It parses the path from its end: the last two parts name the site
// or user, and the parts before them name the group. So the result is unambiguous even if a part of the
// group's path is called "site".
func fromSPIFFE(spiffeID spiffeid.ID) (ID, error) {
	malformed := func() (ID, error) {
		return ID{}, fmt.Errorf("%w: %q; want spiffe://%s/group/PATH/site/NAME or spiffe://%s/user/NAME",
			ErrID, clip(spiffeID.String()), spiffeID.TrustDomain().Name(), spiffeID.TrustDomain().Name())
	}

	parts := strings.Split(strings.TrimPrefix(spiffeID.Path(), "/"), "/")
	n := len(parts)
	if n < 2 {
		return malformed()
	}

	var id ID
	switch parts[n-2] {
	case "site":
		id.Site = parts[n-1]
	case "user":
		id.User = parts[n-1]
	default:
		return malformed()
	}

	if groupParts := parts[:n-2]; len(groupParts) > 0 {
		if groupParts[0] != "group" || len(groupParts) < 2 {
			return malformed()
		}
		id.Group = strings.Join(groupParts[1:], "/")
	}

	if err := id.Validate(); err != nil {
		return ID{}, err
	}
	return id, nil
}

// CertID returns the ID and the trust domain in a certificate. It does not verify the certificate.
func CertID(cert *x509.Certificate) (id ID, trustDomain string, err error) {
	s, err := x509svid.IDFromCert(cert)
	if err != nil {
		return ID{}, "", fmt.Errorf("%w: %w", ErrID, err)
	}
	id, err = fromSPIFFE(s)
	if err != nil {
		return ID{}, "", err
	}
	return id, s.TrustDomain().Name(), nil
}

// parseTrustDomain parses the plain name of a trust domain. Unlike package spiffeid, it does not accept a URI.
func parseTrustDomain(name string) (spiffeid.TrustDomain, error) {
	if strings.Contains(name, "/") || strings.Contains(name, ":") {
		return spiffeid.TrustDomain{}, fmt.Errorf("trust domain %q: want a name such as example.com",
			clip(name))
	}
	td, err := spiffeid.TrustDomainFromString(name)
	if err != nil {
		return spiffeid.TrustDomain{}, fmt.Errorf("trust domain %q: %w; want a name such as example.com",
			clip(name), err)
	}
	return td, nil
}

// maxQuotedLength limits how much text from a peer appears in a message.
const maxQuotedLength = 300

// clip shortens text from a peer for use in a message.
func clip(s string) string { return phrase.Clip(s, maxQuotedLength) }

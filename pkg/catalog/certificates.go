package catalog

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file has the changes that decide who has a certificate: those of join tokens, of revocations, and of the
// certificate authority. With a join token, a new site or user gets a certificate once.
//
// Only headquarters applies these changes. It keeps the tokens to itself. It stores the revocations and the
// authority in the access table, which all groups get.

const (
	// maxTokens is the maximum number of join tokens. Tokens that have ended do not count.
	maxTokens = 4096
	// maxRevocations is the maximum number of revocations. Every TLS handshake scans them.
	maxRevocations = 1024
	// maxTrusted is the maximum number of authorities that sites trust at the same time.
	maxTrusted = 16
	// maxAuthorityKeyBytes is the maximum size of the key ID of an authority.
	maxAuthorityKeyBytes = 64
	// keyOrChecksumBytes is the size of the public key of a token, and also of a SHA-256 checksum.
	keyOrChecksumBytes = 32
)

// changeCertificates applies a change of the join tokens, the revocations or the authority.
func (m *Machine) changeCertificates(change *catalogv1.Change, actor string) *Refusal {
	if err := m.checkManagesCertificates(); err != nil {
		return err
	}

	switch k := change.Kind.(type) {
	case *catalogv1.Change_AddToken:
		return m.addToken(k.AddToken.GetToken(), actor)
	case *catalogv1.Change_DeleteToken:
		return m.deleteToken(k.DeleteToken.GetKey())
	case *catalogv1.Change_UseToken:
		return m.useToken(k.UseToken)
	case *catalogv1.Change_SetRevocation:
		return m.setRevocation(k.SetRevocation, actor)
	case *catalogv1.Change_SetAuthority:
		return m.setAuthority(k.SetAuthority.GetAuthority(), actor)
	}
	return refuse(ErrUnknown, "%T", change.Kind)
}

// checkManagesCertificates returns a refusal if this group can't decide who has a certificate.
func (m *Machine) checkManagesCertificates() *Refusal {
	switch {
	case m.level < feature.Access:
		return refuse(ErrUnknown, "a member of this group is too old to know certificates: upgrade its agent")
	case !m.isHeadquarters:
		return refuse(ErrNotHeadquarters, "only headquarters decides who has a certificate")
	}
	return nil
}

// addToken adds a join token, and drops the tokens that have ended.
func (m *Machine) addToken(t *catalogv1.JoinToken, actor string) *Refusal {
	next := proto.CloneOf(t)
	if next == nil || len(next.UsedBy) > 0 {
		// The message means that a new token must not be marked as used.
		return refuse(ErrInvalid, "a new token is not used")
	}
	next.CreatedBy = actor
	if err := validateToken(next); err != nil {
		return err
	}

	m.dropEndedTokens()
	switch {
	case m.token(t.Key) != nil:
		return refuse(ErrUnchanged, "this token exists")
	case len(m.tokens) >= maxTokens:
		return refuse(ErrInvalid, "there are %d tokens, which is the maximum: delete some", len(m.tokens))
	}

	m.tokens = append(slices.Clone(m.tokens), next)
	slices.SortFunc(m.tokens, compareTokens)
	return nil
}

func (m *Machine) deleteToken(key []byte) *Refusal {
	if m.token(key) == nil {
		return refuse(ErrUnchanged, "there is no such token")
	}
	m.tokens = slices.DeleteFunc(slices.Clone(m.tokens), func(t *catalogv1.JoinToken) bool {
		return bytes.Equal(t.Key, key)
	})
	return nil
}

// useToken marks a token as used by the holder of one key. use.Key identifies the token, and use.UsedBy the
// key of the site or user that joins.
//
// That holder may have lost the answer, and may repeat the request until the token ends. It then gets
// ErrUnchanged, while any other holder gets ErrToken.
func (m *Machine) useToken(use *catalogv1.UseToken) *Refusal {
	token := m.token(use.GetKey())
	switch {
	case len(use.GetUsedBy()) != keyOrChecksumBytes:
		// The message means that UsedBy is missing or has the wrong size.
		return refuse(ErrInvalid, "a token is used by a key")
	case token == nil || hasTokenEnded(token, m.time()):
		return refuse(ErrToken, "this token is not valid, or has ended; make another one")
	case token.Group != use.Group || token.Site != use.Site:
		return refuse(ErrToken, "this token is for site %s of group %s", token.Site, token.Group)
	case bytes.Equal(token.UsedBy, use.UsedBy):
		return refuse(ErrUnchanged, "this site has used the token before")
	case len(token.UsedBy) > 0:
		return refuse(ErrToken, "this token was used already; make another one")
	}

	next := proto.CloneOf(token)
	next.UsedBy = bytes.Clone(use.UsedBy)
	m.tokens = slices.Clone(m.tokens)
	m.tokens[slices.Index(m.tokens, token)] = next
	return nil
}

// dropEndedTokens drops the tokens that have ended.
func (m *Machine) dropEndedTokens() {
	m.tokens = slices.DeleteFunc(slices.Clone(m.tokens), func(t *catalogv1.JoinToken) bool {
		return hasTokenEnded(t, m.time())
	})
}

func hasTokenEnded(t *catalogv1.JoinToken, now time.Time) bool { return !t.EndsAt.AsTime().After(now) }

// token returns the join token with a public key, or nil.
func (s *state) token(key []byte) *catalogv1.JoinToken {
	if i := slices.IndexFunc(s.tokens, func(t *catalogv1.JoinToken) bool { return bytes.Equal(t.Key, key) }); i >= 0 {
		return s.tokens[i]
	}
	return nil
}

func compareTokens(a, b *catalogv1.JoinToken) int {
	return cmp.Or(grouppath.Compare(a.Group, b.Group), cmp.Compare(a.Site, b.Site), bytes.Compare(a.Key, b.Key))
}

func validateToken(t *catalogv1.JoinToken) *Refusal {
	switch {
	case len(t.GetKey()) != keyOrChecksumBytes:
		return refuse(ErrInvalid, "a token with a key of %d bytes", len(t.GetKey()))
	case !grouppath.Valid(t.Group) || t.Site == "":
		return refuse(ErrInvalid, "a token for site %s of group %s", quote(t.Site), quote(t.Group))
	case t.EndsAt == nil:
		return refuse(ErrInvalid, "a token without an end")
	case len(t.UsedBy) != 0 && len(t.UsedBy) != keyOrChecksumBytes:
		// The message means that UsedBy has the wrong size.
		return refuse(ErrInvalid, "a token is used by a key")
	}

	if err := validateTime("token", t.EndsAt); err != nil {
		return err
	}
	return validateText(t.Site, t.CreatedBy)
}

// validateTokens checks the tokens of a snapshot. Only headquarters may have any.
func validateTokens(tokens []*catalogv1.JoinToken, isHeadquarters bool) *Refusal {
	isMisplaced := len(tokens) > 0 && !isHeadquarters
	if len(tokens) > maxTokens || !slices.IsSortedFunc(tokens, compareTokens) || isMisplaced {
		return refuse(ErrInvalid, "%d tokens, or their order is wrong", len(tokens))
	}
	for _, t := range tokens {
		if err := validateToken(t); err != nil {
			return err
		}
	}
	return nil
}

// setRevocation revokes the certificates of a site or user. If set.Undo is true, it makes them valid again.
func (m *Machine) setRevocation(set *catalogv1.SetRevocation, actor string) *Refusal {
	requested := set.GetRevocation()
	revocations := m.access.GetRevocations()
	existingIndex := slices.IndexFunc(revocations, func(r *catalogv1.Revocation) bool { return r.Id == requested.GetId() })
	if set.GetUndo() {
		if existingIndex < 0 {
			return refuse(ErrUnchanged, "%s is not revoked", quote(requested.GetId()))
		}
		return m.changeAccess(actor, func(a *catalogv1.Access) {
			a.Revocations = slices.Delete(a.Revocations, existingIndex, existingIndex+1)
		})
	}

	// A revocation that already has a time keeps that time and its author. If the change has no revocation at
	// all, next is nil, and the validation in changeAccess refuses it.
	next := proto.CloneOf(requested)
	if next != nil && next.At == nil {
		next.At = m.now()
		next.By = actor
	}
	return m.changeAccess(actor, func(a *catalogv1.Access) {
		// The new revocation replaces an earlier one, so it also covers the certificates issued since then.
		if existingIndex >= 0 {
			a.Revocations = slices.Delete(a.Revocations, existingIndex, existingIndex+1)
		}
		a.Revocations = append(a.Revocations, next)
	})
}

// setAuthority stores the certificate authority (CA) in the access table, if it differs from the stored one
// and its files were changed later.
func (m *Machine) setAuthority(next *catalogv1.Authority, actor string) *Refusal {
	stored := m.access.GetAuthority()
	if !NewerAuthority(next, stored) {
		return refuse(ErrUnchanged, "the files of this authority are not newer")
	}
	return m.changeAccess(actor, func(a *catalogv1.Access) { a.Authority = proto.CloneOf(next) })
}

// NewerAuthority reports whether authority a replaces authority b: a differs from b, and the files of its keys
// and certificates were changed later. Either may be nil.
func NewerAuthority(a, b *catalogv1.Authority) bool {
	if a == nil || SameAuthority(a, b) {
		return false
	}
	return b == nil || a.GetChangedAt().AsTime().After(b.GetChangedAt().AsTime())
}

// SameAuthority reports whether two authorities issue certificates with the same key, and trust the same
// certificates.
func SameAuthority(a, b *catalogv1.Authority) bool {
	return bytes.Equal(a.GetKey(), b.GetKey()) && slices.EqualFunc(a.GetTrusted(), b.GetTrusted(), bytes.Equal)
}

// changeAccess calls change on a copy of the access table, and stores the result as the next version.
func (m *Machine) changeAccess(actor string, change func(*catalogv1.Access)) *Refusal {
	next := &catalogv1.Access{}
	if m.access != nil {
		next = proto.CloneOf(m.access)
	}

	change(next)

	next.Version = m.access.GetVersion() + 1
	next.Epoch = m.position.GetEpoch()
	next.ChangedBy = actor
	next.ChangedAt = m.now()
	next.Signature = nil // The table is signed when it is sent.
	if m.level >= feature.Recovery {
		recovery.NoteChanges(m.access, next)
	}

	if err := validateAccess(next); err != nil {
		return err
	}
	m.putAccess(next)
	return nil
}

// validateCertificates checks the revocations and the authority in an access table.
func validateCertificates(table *catalogv1.Access) *Refusal {
	if count := len(table.Revocations); count > maxRevocations {
		return refuse(ErrInvalid, "%d revocations, at most %d are kept: undo those of sites and users that are "+
			"gone for longer than their certificates were valid", count, maxRevocations)
	}
	for _, r := range table.Revocations {
		if r.GetId() == "" || r.At == nil {
			return refuse(ErrInvalid, "a revocation without a name or time")
		}
		if err := validateTime("revocation", r.At); err != nil {
			return err
		}
		if err := validateText(r.By); err != nil || len(r.Id) > 2*maxText {
			return refuse(ErrInvalid, "the revocation of %s is malformed", quote(r.Id))
		}
	}

	if table.Authority == nil {
		return nil
	}
	if !isWellFormedAuthority(table.Authority) {
		return refuse(ErrInvalid, "%d authorities, or one without a checksum", len(table.Authority.Trusted))
	}
	return validateTime("authority", table.Authority.ChangedAt)
}

// isWellFormedAuthority checks the sizes in an authority. a.Trusted has a checksum for each certificate that
// sites trust, and a.Key is the ID of the key that issues certificates.
func isWellFormedAuthority(a *catalogv1.Authority) bool {
	if len(a.Trusted) == 0 || len(a.Trusted) > maxTrusted {
		return false
	}
	for _, sum := range a.Trusted {
		if len(sum) != keyOrChecksumBytes {
			return false
		}
	}
	return len(a.Key) <= maxAuthorityKeyBytes
}

// Tokens returns the tokens that have not ended, ordered by group and site.
func (s *Snapshot) Tokens() []*catalogv1.JoinToken {
	return slices.DeleteFunc(slices.Clone(s.tokens), func(t *catalogv1.JoinToken) bool {
		return hasTokenEnded(t, s.clock)
	})
}

package agent

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// warnsOnlyOf fails unless a call has succeeded, and each of its warnings contains the corresponding text.
func warnsOnlyOf(t *testing.T, r interface{ GetWarnings() []string }, err error, want ...string) {
	t.Helper()
	must(t, err)
	if !slices.EqualFunc(r.GetWarnings(), want, strings.Contains) {
		t.Errorf("the warnings are %q, want %q", r.GetWarnings(), want)
	}
}

// TestLeaving_User: a revocation names the access that remains, and new roles name those who lose all of theirs.
func TestLeaving_User(t *testing.T) { inWorld(t, testLeavingUser) }

func testLeavingUser(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	f.hq.stop()
	hash, err := bcrypt.GenerateFromPassword([]byte("secret"), bcrypt.MinCost)
	must(t, err)
	passwords := filepath.Join(t.TempDir(), "htpasswd")
	must(t, os.WriteFile(passwords, append([]byte("alice:"), hash...), 0o600))
	text, err := os.ReadFile(f.hq.file)
	must(t, err)
	embedded := "type: embedded\n  listen: " + strings.Replace(f.hq.Config.Fabric.Listen, ":7400", ":5000", 1) +
		"\n  auth: {htpasswd: " + passwords + "}"
	must(t, os.WriteFile(f.hq.file, []byte(strings.Replace(string(text), "type: none", embedded, 1)), 0o600))
	f.hq.start()
	setRoles(t, f.hq.admin, role("admin", "*"), role("viewer", "hq/gd/bob"), role("viewer", "carol"), role("viewer", "dave"),
		role("viewer", "oidc:carol@example.com"), &catalogv1.AccessBinding{Role: "viewer", Teams: []string{"ops"}})

	revoke := func(req *adminv1.RevokeRequest, want ...string) {
		t.Helper()
		r, err := f.hq.admin.Revoke(t.Context(), req)
		warnsOnlyOf(t, r, err, want...)
	}
	revoke(&adminv1.RevokeRequest{User: "alice"}, "alice can still push and delete images with a password; remove that user from "+passwords)
	revoke(&adminv1.RevokeRequest{User: "alice", Undo: true})
	revoke(&adminv1.RevokeRequest{User: "bob"}, "does not cover hq/gd/bob")
	revoke(&adminv1.RevokeRequest{User: "hq/gd/bob"})
	revoke(&adminv1.RevokeRequest{User: "carol"}, "does not cover oidc:carol@example.com")
	revoke(&adminv1.RevokeRequest{User: "dave"})
	must(t, os.Remove(passwords))
	revoke(&adminv1.RevokeRequest{User: "erin"}, "can't tell whether erin has a password")
	_, err = f.hq.admin.Revoke(t.Context(), &adminv1.RevokeRequest{User: "oidc:carol@example.com"})
	if err == nil || !strings.Contains(err.Error(), "their join tokens stay valid") {
		t.Errorf("revoking a person who logs in: %v", err)
	}

	r, err := f.hq.admin.SetAccess(t.Context(), &adminv1.SetAccessRequest{Access: &catalogv1.Access{
		Bindings: []*catalogv1.AccessBinding{role("admin", "*"), role("approver", "dave"), role("viewer", "carol")}}})
	warnsOnlyOf(t, r, err, "no longer names hq/gd/bob, oidc:carol@example.com, the team ops;")
}

// TestLeaving_Site: a removed member keeps its certificate, and a revoked one of headquarters keeps the CA.
func TestLeaving_Site(t *testing.T) { inWorld(t, testLeavingSite) }

func testLeavingSite(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	f.addMembers()
	revoked, err := f.hq.admin.Revoke(t.Context(), &adminv1.RevokeRequest{Group: "hq/gd", Site: "gd-a"})
	warnsOnlyOf(t, revoked, err)
	revoked, err = f.hq.admin.Revoke(t.Context(), &adminv1.RevokeRequest{Group: "hq", Site: "hq-c"})
	warnsOnlyOf(t, revoked, err, "may have the CA and the signing key")

	removed, err := f.hq.admin.RemoveMember(t.Context(), &adminv1.RemoveMemberRequest{Site: "hq-c"})
	warnsOnlyOf(t, removed, err)
	removed, err = f.hq.admin.RemoveMember(t.Context(), &adminv1.RemoveMemberRequest{Site: "hq-b"})
	warnsOnlyOf(t, removed, err, "fanoutctl ca revoke site hq-b --group hq")
}

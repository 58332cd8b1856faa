package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/pkg/config"
	enroll "github.com/fanout-io/fanout/pkg/join"
)

// cannotSee is in the last warning about each revoked user.
const cannotSee = "fanout can't see accounts in Harbor"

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
		if !req.GetUndo() {
			want = append(want, cannotSee)
		}
		warnsOnlyOf(t, r, err, want...)
	}
	revoke(&adminv1.RevokeRequest{User: "alice"}, "at hq-a; run there: htpasswd -D "+passwords+" alice")
	revoke(&adminv1.RevokeRequest{User: "alice", Undo: true})
	revoke(&adminv1.RevokeRequest{User: "bob"}, "no role, join or password has the name bob", "does not cover hq/gd/bob")
	revoke(&adminv1.RevokeRequest{User: "hq/gd/bob"})
	revoke(&adminv1.RevokeRequest{User: "carol"}, "does not cover oidc:carol@example.com")
	revoke(&adminv1.RevokeRequest{User: "dave"})
	must(t, os.Remove(passwords))
	revoke(&adminv1.RevokeRequest{User: "erin"}, "has the name erin", "hq-a was not fully checked")
	_, err = f.hq.admin.Revoke(t.Context(), &adminv1.RevokeRequest{User: "oidc:carol@example.com"})
	if err == nil || !strings.Contains(err.Error(), "their join tokens stay valid") {
		t.Errorf("revoking a person who logs in: %v", err)
	}

	r, err := f.hq.admin.SetAccess(t.Context(), &adminv1.SetAccessRequest{Access: &catalogv1.Access{
		Bindings: []*catalogv1.AccessBinding{role("admin", "*"), role("approver", "dave"), role("viewer", "carol")}}})
	warnsOnlyOf(t, r, err, "no longer names hq/gd/bob, oidc:carol@example.com, the team ops;")
}

// TestLeaving_WholeTree: a revocation finds what only other agents know, and names those that are down.
func TestLeaving_WholeTree(t *testing.T) { inWorld(t, testLeavingWholeTree) }

func testLeavingWholeTree(t *testing.T) {
	ctx, f := t.Context(), newIssuingFabric(t, time.Hour)
	members := f.addMembers()
	setRoles(t, f.hq.admin, role("admin", "root"), role("admin", "alice"))
	root, alice := f.userClient("root", f.hq), f.userClient("alice", members[2])
	hash, err := bcrypt.GenerateFromPassword([]byte("secret"), bcrypt.DefaultCost)
	must(t, err)
	writeUsers := func(s *joinedSite, user string) string {
		file := filepath.Join(filepath.Dir(s.file), "htpasswd")
		must(t, os.WriteFile(file, fmt.Appendf(nil, "ci:%s\n%s:%[1]s\n", hash, user), 0o600))
		return file
	}
	admit := func(e *enroll.Enrollment) *joinedSite {
		file, err := e.Enroll(ctx)
		must(t, err)
		s := &joinedSite{t: t, file: file}
		s.start()
		return s
	}

	token := enroll.NewToken()
	created, err := root.CreateToken(ctx, &adminv1.CreateTokenRequest{Group: "hq", Site: "hq-dr", Standby: true, Key: token.Key()})
	must(t, err)
	standby := admit(&enroll.Enrollment{Token: token, Authorities: created.GetAuthorities(), Addresses: created.GetAddresses(),
		Dial: dialer(t), Site: enroll.Site{Dir: t.TempDir(), DataDir: t.TempDir(), Group: "hq", Name: "hq-dr",
			Host: newHost(t), Registry: config.Registry{Type: "none"}}})
	standby.waitAuthority(nil)
	admit(f.tokenOf(alice, "hq/gd", "gd-a")).waitAttached()
	f.tokenOf(alice, "hq/hn", "hn-a") // nobody uses it
	city := f.join("hq/gd/sz", "sz-a")
	reporterKey := createReporterToken(t, alice, "hq/gd/sz").Stored("shop").GetKey()
	createReporterToken(t, root, "hq/gd")
	_, err = alice.ChangePullAccount(ctx, &adminv1.ChangePullAccountRequest{
		Verb: pull.Create, Name: "robot$nodes", Groups: []string{"hq/**"}, Repositories: []string{"**"}, Hash: hash})
	must(t, err)
	atMember, atStandby := writeUsers(members[1], "alice"), writeUsers(standby, "Alice")
	machine, _, _ := strings.Cut(members[1].Config.Fabric.Listen, ":")
	members[1].restartWith("type: none", fmt.Sprintf("type: embedded\n  listen: %s:5000\n  auth: {htpasswd: %q}", machine, atMember))
	setRoles(t, f.hq.admin, role("admin", "root")) // this deletes her join tokens

	revoke := func(want ...string) {
		t.Helper()
		time.Sleep(time.Minute) // the groups notice who has come or gone
		r, err := root.Revoke(ctx, &adminv1.RevokeRequest{User: "alice"})
		warnsOnlyOf(t, r, err, append(want, cannotSee)...)
	}
	password := "at hq-b; run there: htpasswd -D " + atMember + " alice"
	spare := "at hq-dr; run there: htpasswd -D " + atStandby + " Alice"
	site, secret := "with tokens of alice: gd-a; ", "rotate 'robot$nodes' --finish"
	revoke(password, spare, site, secret, "token delete --group hq/gd/sz "+enroll.TokenID(reporterKey))

	members[1].stop()
	standby.stop()
	city.stop()
	revoke(site, secret, "not checked at hq-b, hq-dr, hq/gd/sz/**; ")

	writeUsers(members[1], "bob")
	must(t, os.Remove(atStandby))
	members[1].start()
	standby.start()
	city.start()
	eventually(t, "the reporter's token is deleted", func() error {
		_, err := root.DeleteToken(ctx, &adminv1.DeleteTokenRequest{Reporter: true, Group: "hq/gd/sz", Key: reporterKey})
		return err
	})
	revoke(site, secret)

	_, err = root.ChangePullAccount(ctx, &adminv1.ChangePullAccountRequest{Verb: pull.Revoke, Name: "robot$nodes"})
	must(t, err)
	f.revoke(&adminv1.RevokeRequest{Site: "gd-a"})
	revoke("not checked at hq/gd/**; ")
}

// TestLeaving_SilentLink: a link that has just gone silent delays the answer only by seconds.
func TestLeaving_SilentLink(t *testing.T) { inWorld(t, testLeavingSilentLink) }

func testLeavingSilentLink(t *testing.T) {
	f := startRenewing(t, "hq/hq-a", "hq/gd/gd-a", "hq/gd/sz/sz-a")
	f.pushAndWait("app/web:1")
	f.sites["sz-a"].linkTo(f.sites["gd-a"]).Shape(1e6, time.Hour)
	began := time.Now()
	r, err := f.sites["hq-a"].admin.Revoke(t.Context(), &adminv1.RevokeRequest{User: "alice"})
	warnsOnlyOf(t, r, err, "has the name alice", "not checked at hq/gd/sz/**; ", cannotSee)
	if took := time.Since(began); took > 8*time.Second {
		t.Errorf("the answer took %s", took)
	}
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

// A group that is away during a restore may still have a revocation that the new headquarters undoes.
func TestLeaving_UndoAfterARestore(t *testing.T) { inWorld(t, testLeavingUndoAfterARestore) }

func testLeavingUndoAfterARestore(t *testing.T) {
	hq, _, _, _ := startSignedTree(t)
	revoke := func(undo bool) (*adminv1.RevokeResponse, error) {
		tick(t)
		return hq.admin.Revoke(t.Context(), &adminv1.RevokeRequest{User: "alice", Undo: undo})
	}
	saved := hq.saveCatalog()
	_, err := revoke(false)
	must(t, err)
	time.Sleep(time.Minute) // the provinces get the revocation
	hq.destroy()
	hq.startEmpty()
	hq.restoreCatalog(saved)
	r, err := revoke(true)
	warnsOnlyOf(t, r, err, "older than the restore")

	_, err = revoke(false)
	must(t, err)
	r, err = revoke(true)
	warnsOnlyOf(t, r, err)
}

package agent

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/identity"
	enroll "github.com/fanout-io/fanout/pkg/join"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/join/v1"
)

// TestAuthority_OutlivesItsMachine: each member of headquarters gets the authority, also after it was replaced at any of
// them. When the disk of the first one is lost, certificates renew, and new sites join.
func TestAuthority_OutlivesItsMachine(t *testing.T) { inWorld(t, testAuthorityOutlivesItsMachine) }

func testAuthorityOutlivesItsMachine(t *testing.T) {
	f := newIssuingFabric(t, time.Minute)
	all := f.addMembers()
	gd := f.join("hq/gd", "gd-a")
	for name, mode := range map[string]os.FileMode{"": 0o700, "ca.key": 0o600, "ca.crt": 0o644} {
		if fi, err := os.Stat(filepath.Join(all[1].Config.Authority.Dir, name)); err != nil || fi.Mode().Perm() != mode {
			t.Errorf("%s: %v, %v", name, fi, err)
		}
	}
	first := keyOf(t, f.ca)
	for _, s := range all[1:] { // two people at the same time
		must(t, identity.RotateCA(s.Config.Authority.Dir))
	}
	var key []byte
	eventually(t, "all have the same new authority", func() error {
		key = keyOf(t, f.ca)
		for _, s := range all {
			if a, err := s.issuer.Authority(t.Context()); err != nil || !bytes.Equal(a.Key(), key) || bytes.Equal(key, first) {
				return fmt.Errorf("%s has another one, %v", s.Config.Site, err)
			}
		}
		return nil
	})
	for _, s := range append(all[:], gd) {
		s.waitCertificate(key, 2)
	}
	must(t, identity.RetireCA(all[2].Config.Authority.Dir, false))
	for _, s := range append(all[:], gd) {
		s.waitCertificate(key, 1)
	}

	all[0].stop()
	for _, dir := range []string{f.ca, all[0].Config.DataDir, filepath.Dir(all[0].file)} {
		must(t, os.RemoveAll(dir))
	}
	f.hq = all[1]
	before := gd.Identity.NotAfter()
	eventually(t, "the certificate of the province renews", func() error {
		if err := gd.issuer.RenewNow(t.Context()); err != nil || !gd.Identity.NotAfter().After(before) {
			return fmt.Errorf("not yet: %v", err)
		}
		return nil
	})
	f.join("hq/hn", "hn-a")
}

// TestAuthority_ChangedMeanwhile: a member of headquarters that was off while the authority was replaced comes back by
// itself and gets the new one, also if its files look newer because they were restored from a backup.
func TestAuthority_ChangedMeanwhile(t *testing.T) { inWorld(t, testAuthorityChangedMeanwhile) }

func testAuthorityChangedMeanwhile(t *testing.T) {
	f := newIssuingFabric(t, 30*time.Second)
	all := f.addMembers()
	all[2].stop()
	must(t, identity.RotateCA(f.ca))
	key := keyOf(t, f.ca)
	all[0].waitCertificate(key, 2)
	all[1].waitCertificate(key, 2)
	must(t, identity.RetireCA(f.ca, false))
	all[0].waitCertificate(key, 1)
	all[1].waitCertificate(key, 1)
	now := time.Now()
	must(t, os.Chtimes(filepath.Join(all[2].Config.Authority.Dir, identity.CACertFile), now, now))
	all[2].start()
	all[2].waitAuthority(key)
	all[2].waitCertificate(key, 1)
	all[0].waitAuthority(key)
}

// TestAuthority_AllCertificatesEnded: headquarters and the groups below come back by themselves after a time in which
// all certificates have ended.
func TestAuthority_AllCertificatesEnded(t *testing.T) { inWorld(t, testAuthorityAllCertificatesEnded) }

func testAuthorityAllCertificatesEnded(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	all := f.addMembers()
	gd := f.join("hq/gd", "gd-a")
	sites := append(all[:], gd)
	var ended time.Time
	for _, s := range sites {
		s.stop()
		dir := filepath.Dir(s.file)
		must(t, identity.Issue(f.ca, s.Identity.ID(), identity.IssueOptions{OutDir: dir, TTL: time.Second}))
		ended = time.Now().Add(time.Second)
	}
	eventually(t, "all certificates have ended", func() error {
		if !time.Now().After(ended) {
			return errors.New("not yet")
		}
		return nil
	})
	for _, s := range sites {
		s.start()
	}
	for _, s := range all {
		s.voters(len(all))
	}
	gd.waitAttached()
}

// TestAuthority_EndedBeforeMember: a new member of headquarters starts only after its first certificate has ended. It
// knows nobody but the members in its configuration, and gets in by itself.
func TestAuthority_EndedBeforeMember(t *testing.T) { inWorld(t, testAuthorityEndedBeforeMember) }

func testAuthorityEndedBeforeMember(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	file, err := f.token("hq", "hq-b", time.Hour).Enroll(t.Context())
	must(t, err)
	must(t, identity.Issue(f.ca, identity.ID{Group: "hq", Site: "hq-b"}, identity.IssueOptions{OutDir: filepath.Dir(file), TTL: time.Nanosecond}))
	second := &joinedSite{t: t, file: file}
	second.start()
	second.voters(2)
}

// TestRenew_Removed: a site that was removed from its group gets no new certificate, and one that was removed from
// headquarters neither a certificate nor the authority.
func TestRenew_Removed(t *testing.T) { inWorld(t, testRenewRemoved) }

func testRenewRemoved(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	all := f.addMembers()
	gd := f.join("hq/gd", "gd-a")
	second := f.join("hq/gd", "gd-b")
	second.voters(2)
	for at, s := range map[*joinedSite]*joinedSite{gd: second, f.hq: all[2]} {
		eventually(t, s.Config.Site+" is removed", func() error {
			_, err := at.admin.RemoveMember(t.Context(), &adminv1.RemoveMemberRequest{Site: s.Config.Site})
			return err
		})
		eventually(t, s.Config.Site+" gets no certificate", func() error {
			err := s.issuer.RenewNow(t.Context())
			if err == nil || !strings.Contains(err.Error(), "is not a member of "+s.Config.Group+" any more") {
				return fmt.Errorf("renewed: %v", err)
			}
			return nil
		})
	}
	conn, err := all[2].Peers.Conn(t.Context(), f.hq.Config.Fabric.Listen)
	must(t, err)
	if res, err := joinv1.NewJoinServiceClient(conn).CopyAuthority(t.Context(), &joinv1.CopyAuthorityRequest{}); status.Code(err) != codes.PermissionDenied {
		t.Errorf("the authority for a removed member: %v, %v", res, err)
	}
}

// TestDoctor_OneAuthority: doctor says that only one member of headquarters has the authority, and what it says helps.
func TestDoctor_OneAuthority(t *testing.T) { inWorld(t, testDoctorOneAuthority) }

func testDoctorOneAuthority(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	file, err := f.token("hq", "hq-b", time.Hour).Enroll(t.Context())
	must(t, err)
	whole, err := os.ReadFile(file)
	must(t, err)
	before := regexp.MustCompile(`authority:\n(  .*\n)+`).ReplaceAll(whole, nil) // as earlier versions wrote it
	second := &joinedSite{t: t, file: file}
	for _, tt := range []struct {
		text       []byte
		state, fix string
	}{{before, diagnose.CheckWarn, "set authority.dir at hq-b"}, {whole, diagnose.CheckOK, ""}} {
		must(t, os.WriteFile(file, tt.text, 0o600))
		second.start()
		eventually(t, "doctor says "+tt.state, func() error {
			for _, c := range f.hq.doctor.Examine(t.Context()) {
				if c.Name == "authority" && c.State == tt.state && strings.Contains(c.Fix, tt.fix) && strings.Contains(c.Detail+c.Fix, "hq-b") {
					return nil
				} else if c.Name == "authority" {
					err = fmt.Errorf("it says %+v", c)
				}
			}
			return cmp.Or(err, errors.New("it says nothing"))
		})
		second.stop()
	}
}

// TestCopyAuthority_OnlyForMembers: neither a site below nor a client without a certificate gets the authority.
func TestCopyAuthority_OnlyForMembers(t *testing.T) { inWorld(t, testCopyAuthorityOnlyForMembers) }

func testCopyAuthorityOnlyForMembers(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	gd := f.join("hq/gd", "gd-a")
	conn, err := gd.Peers.Conn(t.Context(), f.hq.Config.Fabric.Listen)
	must(t, err)
	res, err := joinv1.NewJoinServiceClient(conn).CopyAuthority(t.Context(), &joinv1.CopyAuthorityRequest{})
	if status.Code(err) != codes.PermissionDenied {
		t.Errorf("a province: %v, %v", res, err)
	}
	res, err = enroll.Ask(t.Context(), dialer(t), f.hq.Config.Fabric.Listen, gd.Identity.OpenClientTLS(enroll.Protocol, enroll.Related("hq")),
		func(ctx context.Context, c joinv1.JoinServiceClient) (*joinv1.CopyAuthorityResponse, error) {
			return c.CopyAuthority(ctx, &joinv1.CopyAuthorityRequest{})
		})
	if status.Code(err) != codes.PermissionDenied {
		t.Errorf("without a certificate: %v, %v", res, err)
	}
}

// TestRotate_Leaked: after the key of the authority was leaked, no certificate of the old one renews. Its site joins
// again with a new token.
func TestRotate_Leaked(t *testing.T) { inWorld(t, testRotateLeaked) }

func testRotateLeaked(t *testing.T) {
	f := newIssuingFabric(t, time.Minute)
	gd := f.join("hq/gd", "gd-a")
	off := f.join("hq/hn", "hn-a")
	off.stop()
	thief := f.asThief()
	must(t, identity.RotateCA(f.ca))
	key := keyOf(t, f.ca)
	gd.waitCertificate(key, 2)
	must(t, identity.RetireCA(f.ca, true))
	if _, err := f.hq.issuer.CopyAuthority(thief, &joinv1.CopyAuthorityRequest{}); status.Code(err) != codes.PermissionDenied {
		t.Errorf("who has the old key gets the new one: %v", err)
	}
	f.hq.waitCertificate(key, 1)
	gd.waitCertificate(key, 1)
	gd.waitAttached()
	off.start()
	eventually(t, "a certificate of the leaked authority does not renew", func() error {
		err := off.issuer.RenewNow(t.Context())
		if err == nil || !strings.Contains(err.Error(), "the certificate can't be renewed") {
			return fmt.Errorf("renewed: %v", err)
		}
		return nil
	})
	off.stop()
	f.join("hq/hn", "hn-a")
}

// A token must not name the leaked authority, although the leader's own certificate is still from that.
func TestRotate_TokenNamesNewAuthority(t *testing.T) { inWorld(t, testRotateTokenNamesNewAuthority) }

func testRotateTokenNamesNewAuthority(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	f.join("hq/gd", "gd-a")
	must(t, errors.Join(identity.RotateCA(f.ca), identity.RetireCA(f.ca, true)))
	e := f.token("hq/hn", "hn-a", time.Hour)
	f.hq.waitCertificate(keyOf(t, f.ca), 1)
	_, err := e.Enroll(t.Context())
	must(t, err)
}

// TestRotate_LeakedAtOnce: if the old authority is not trusted for another moment, the agent that has the new one gets a
// certificate by itself. The other members of headquarters need one from a person, and all other sites join again.
func TestRotate_LeakedAtOnce(t *testing.T) { inWorld(t, testRotateLeakedAtOnce) }

func testRotateLeakedAtOnce(t *testing.T) {
	f := newIssuingFabric(t, time.Minute)
	members := f.addMembers()
	gd := f.join("hq/gd", "gd-a")
	must(t, errors.Join(identity.RotateCA(f.ca), identity.RetireCA(f.ca, true)))
	key := keyOf(t, f.ca)
	f.hq.waitCertificate(key, 1)
	for _, s := range members[1:] {
		must(t, identity.Issue(f.ca, s.Identity.ID(), identity.IssueOptions{OutDir: filepath.Dir(s.file)}))
	}
	for _, s := range members {
		s.waitAuthority(key)
		s.voters(len(members))
	}
	eventually(t, "the site can't renew its certificate", func() error {
		if err := gd.issuer.RenewNow(t.Context()); err == nil || !strings.Contains(err.Error(), "the certificate can't be renewed") {
			return fmt.Errorf("renewed: %v", err)
		}
		return nil
	})
	gd.stop()
	f.join("hq/gd", "gd-a")
}

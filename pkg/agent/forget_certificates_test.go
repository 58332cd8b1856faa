package agent

import (
	"strings"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/identity"
)

// TestForget_EndsRenewal: headquarters knows neither a forgotten site nor one that has never attached. Only the second
// one renews its expired certificate.
func TestForget_EndsRenewal(t *testing.T) { inWorld(t, testForgetEndsRenewal) }

func testForgetEndsRenewal(t *testing.T) {
	f := newIssuingFabric(t, time.Minute)
	shop := f.join("hq/shop", "shop")
	file, err := f.token("hq/late", "late", time.Hour).Enroll(t.Context())
	must(t, err)
	time.Sleep(10 * time.Second)
	shop.stop()
	time.Sleep(2 * f.life)
	for revocations, dry := range []bool{true, false} {
		r, err := f.hq.admin.ForgetGroup(t.Context(), &adminv1.ForgetGroupRequest{Group: "hq/shop", DryRun: dry})
		if got := f.hq.Node.Catalog().Access().GetRevocations(); err != nil || !r.GetRevoked() || len(got) != revocations {
			t.Fatalf("dry run %t: %v, %v, %v", dry, r, err, got)
		}
	}
	late := &joinedSite{t: t, file: file}
	late.start()
	late.waitAttached()
	shop.start()
	time.Sleep(f.life)
	if _, back := f.hq.Node.Catalog().Group("hq/shop"); back || !strings.Contains(shop.doctor.Issuer.Problem(), "unrevoke site shop --group hq/shop") {
		t.Fatalf("the shop is back: %t; it says %q", back, shop.doctor.Issuer.Problem())
	}
	_, err = f.hq.admin.Revoke(t.Context(), &adminv1.RevokeRequest{Group: "hq/shop", Site: "shop", Undo: true})
	must(t, err)
	shop.waitAttached()
}

// A restored headquarters may renew a certificate before it learns of its revocation.
func TestRenewal_KeepsTheTimeOfIssue(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		f := newIssuingFabric(t, time.Minute)
		shop := f.join("hq/shop", "shop")
		first := shop.Identity.Certificate().Leaf
		time.Sleep(2 * f.life)
		if now := shop.Identity.Certificate().Leaf; !now.NotAfter.After(time.Now()) || !identity.IssuedAt(now).Equal(identity.IssuedAt(first)) {
			t.Errorf("it ends at %s, and counts as issued at %s; the first one at %s", now.NotAfter, identity.IssuedAt(now), identity.IssuedAt(first))
		}
	})
}

package agent

import (
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/auth/validity"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// skipDays lets days pass while some sites are off, which costs no processor time.
func skipDays(days int, sites ...*joinedSite) {
	for _, s := range sites {
		s.stop()
	}
	time.Sleep(time.Duration(days) * 24 * time.Hour)
	for _, s := range sites {
		s.start()
	}
}

func TestLifetime_MonthWithoutHeadquarters(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		f := newIssuingFabric(t, validity.NewFabricLifetime)
		province, city := f.join("hq/gd", "gd-a"), f.join("hq/gd/sz", "sz-a")
		end := city.Identity.NotAfter()
		skipDays(89, f.hq, province, city)
		until(t, "both renew with 31 days left", func() bool {
			return city.Identity.NotAfter().After(end) && province.Identity.NotAfter().After(end)
		})

		f.hq.stop()
		skipDays(89+29, province, city) // as if headquarters had failed just before the next renewal
		city.waitAttached()

		skipDays(3, province, city)
		time.Sleep(time.Minute)
		if city.Node.Roster().Parent != "" {
			t.Error("an expired certificate was accepted")
		}
		f.hq.start()
		time.Sleep(4 * time.Minute)
		province.waitAttached()
		city.waitAttached()
	})
}

func TestLifetime_RemovedMemberIsOut(t *testing.T) {
	for _, how := range []string{"days pass", "the group is forgotten"} {
		subtestInWorld(t, how, func(t *testing.T) {
			f := newIssuingFabric(t, validity.NewFabricLifetime)
			province, removed, city := f.join("hq/gd", "gd-a"), f.join("hq/gd", "gd-b"), f.join("hq/gd/sz", "sz-a")
			refuses := func(s *joinedSite) bool {
				return s.issuer.Refuse(removed.Identity.ID(), removed.Identity.Certificate().Leaf) != nil
			}
			province.voters(2)
			_, err := province.admin.RemoveMember(t.Context(), &adminv1.RemoveMemberRequest{Site: "gd-b"})
			must(t, err)
			removed.stop()
			time.Sleep(70 * time.Second)
			if refuses(f.hq) {
				t.Fatal("it was revoked while the removal could still be undone")
			}
			if how == "days pass" {
				skipDays(3, f.hq, province, city)
				time.Sleep(3 * time.Minute)
				until(t, "all refuse it", func() bool { return refuses(f.hq) && refuses(province) && refuses(city) })
				return
			}
			province.stop()
			eventually(t, how, func() error {
				_, err := f.hq.admin.ForgetGroup(t.Context(), &adminv1.ForgetGroupRequest{Group: "hq/gd"})
				return err
			})
			if !refuses(f.hq) {
				t.Error("its certificate is still valid")
			}
		})
	}
}

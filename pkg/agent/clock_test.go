package agent

import (
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func TestClock_WrongAtAnyTier(t *testing.T) {
	for _, at := range []string{"hq-a", "gd", "sz"} {
		for _, wrong := range []time.Duration{400 * oneDay, -20 * 365 * oneDay} {
			subtestInWorld(t, fmt.Sprint(at, wrong), func(t *testing.T) {
				f := startRenewing(t, "hq/hq-a", "hq/gd/gd", "hq/gd/sz/sz")
				hq, s := f.sites["hq-a"], f.sites[at]
				hq.setStagedPolicy()
				first := hq.push("prod/web:live", image(100, 1))
				hq.promote("prod/web:live", "", "{name: all, groups: ['**']}").waitPhase("succeeded", 1)
				second := hq.push("prod/web:live", image(100, 1))
				hq.waitRefStatus("prod/web:live", "sz", inState("held"))
				release := hq.promote("prod/web:live", "", "{name: all, groups: ['**']}")
				release.waitPhase("succeeded", 1)
				f.sites["sz"].waitServes("prod/web:live", second)
				pin := hq.pinFor(2 * time.Minute)

				s.restartWithClock(wrong)
				hq.waitSiteState(at, "degraded", "the clock of "+at+" is wrong by")
				s.waitDoctorCheck("clock", "fail", "NTP")
				f.pushAndWait("app/web:1")
				if time.Sleep(3 * time.Minute); at == "hq-a" {
					hq.requirePins(pin)
				}

				s.host.SetClock(0)
				hq.waitSiteState(at, "synced")
				release.steer("rollback")
				f.sites["sz"].waitServes("prod/web:live", first)
				f.sites["sz"].waitGone(pinTag("ops/operand", pin))
			})
		}
	}
}

// A tree renews its certificates while the clock of headquarters is wrong, and an expired one stays so.
func TestClock_CertificatesGoByTheBelievedTime(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		f := startRenewing(t, "hq/hq-a", "hq/gd/gd")
		hq := f.sites["hq-a"]
		user, err := identity.Load(f.issue(identity.ID{User: "ann"}, 10*time.Minute), nil)
		must(t, err)
		call := func() error {
			conf := &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{user.Certificate()}}
			_, err := adminv1.NewAdminServiceClient(dialGRPC(t, hq.addr(7401), conf)).Members(t.Context(), &adminv1.MembersRequest{})
			return err
		}
		hq.host.SetClock(400 * oneDay)
		must(t, call())
		time.Sleep(12 * time.Minute)
		hq.restartWithClock(-11 * time.Minute)
		if hq.waitReady(); call() == nil {
			t.Error("a clock that is behind makes an expired certificate valid")
		}
		_, err = hq.admin.Revoke(t.Context(), &adminv1.RevokeRequest{User: "ann"})
		must(t, checkContains(fmt.Sprint(err), "repeat this command"))
		time.Sleep(time.Hour)
		f.pushAndWait("app/web:1")
	})
}

func TestClock_OffForAYear(t *testing.T) {
	for _, paths := range []string{"hq/hq-a hq/gd/gd hq/gd/sz/sz", "hq/hq-a hq/hq-b hq/hq-c hq/gd/gd", "hq/hq-a hq/hq-b"} {
		subtestInWorld(t, fmt.Sprint(len(strings.Fields(paths)), " sites"), func(t *testing.T) {
			f := startRenewing(t, strings.Fields(paths)...)
			f.pushAndWait("app/web:1")
			for _, s := range f.sites {
				s.stop()
			}
			time.Sleep(365 * oneDay)
			for _, s := range f.sites {
				s.start()
			}
			within(t, 10*time.Minute, "all believe their clocks", func() (err error) {
				for _, s := range f.sites {
					err = errors.Join(err, checkContains(s.log.String(), "is believed again"))
				}
				return err
			})
			for name := range f.sites {
				f.sites["hq-a"].waitSiteState(name, "synced")
			}
			f.pushAndWait("app/web:2")
		})
	}
}

// A province that kept running believes its clock, and so refuses the certificate that headquarters thinks valid.
func TestClock_OnlyHeadquartersWasOff(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		f := startRenewing(t, "hq/hq-a", "hq/gd/gd")
		hq := f.sites["hq-a"]
		f.pushAndWait("app/web:1")
		hq.stop()
		time.Sleep(90 * time.Minute)
		hq.start()
		within(t, 5*time.Minute, "it believes its clock", func() error { return checkContains(hq.log.String(), "is believed again") })
		f.pushAndWait("app/web:2")
	})
}

// A new site has stored no time. Its certificate and its parent tell it that its clock is wrong. It can then confirm that of a city.
func TestClock_WrongAtTheFirstStart(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		f := startRenewing(t, "hq/hq-a", "hq/gd/gd", "hq/gd/sz/sz")
		gd, sz := f.sites["gd"], f.sites["sz"]
		gd.stop()
		must(t, os.RemoveAll(gd.dir+"/data"))
		gd.restartWithClock(8 * time.Hour)
		f.sites["hq-a"].waitSiteState("gd", "degraded", "is wrong by +8h")
		sz.stop()
		time.Sleep(10 * time.Minute)
		sz.start()
		f.pushAndWait("app/web:1")
		f.sites["hq-a"].waitSiteState("sz", "synced")
	})
}

func TestClock_LoneHeadquartersAsks(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq := start(t, spec{name: "hq-a", group: "hq", supervised: true})["hq-a"]
		pin := hq.pinFor(time.Hour)
		hq.stop()
		time.Sleep(30 * oneDay)
		hq.start()
		hq.waitSiteState("hq-a", "degraded", "differs by +30 days", "no other agent has confirmed it")
		hq.waitDoctorCheck("clock", "fail", "fanoutctl clock accept")
		hq.promote("app/web:1@"+hq.push("app/web:1", image(100, 1)), "live", "{name: all, groups: [hq]}").waitPhase("succeeded", 1)
		later := hq.pinFor(time.Hour)
		hq.requirePins(pin, later)

		if r, err := hq.admin.AcceptClock(t.Context(), &adminv1.AcceptClockRequest{}); err != nil || !r.GetChanged() {
			t.Fatal(r, err)
		}
		hq.waitSiteState("hq-a", "synced")
		hq.waitGone(pinTag("ops/operand", pin))
		hq.requirePins(later)
	})
}

// An agent without a Supervisor believes any clock, as older releases did.
func TestClock_CatalogInTheFuture(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd", group: "hq/gd"})
		hq := sites["hq-a"]
		hq.setStagedPolicy()
		release := func() (startedRollout, string) {
			digest := hq.push("prod/web:live", image(100, 1))
			hq.waitRefStatus("prod/web:live", "gd", inState("held"))
			r := hq.promote("prod/web:live", "", "{name: all, groups: ['**']}")
			r.waitPhase("succeeded", 1)
			return r, digest
		}
		hq.host.SetClock(400 * oneDay)
		early, first := release()
		hq.supervised = true
		hq.restartWithClock(0)
		hq.waitReady()
		// Its databases have a date in the future, and it goes by that date until the province has confirmed its clock.
		eventually(t, "headquarters believes its clock", func() error {
			tree, err := getDocument[view.Tree](hq, "tree")
			if err == nil && time.Since(*tree.AsOf).Abs() > time.Minute {
				return fmt.Errorf("it goes by %s", tree.AsOf)
			}
			return err
		})

		later, _ := release()
		for _, r := range []startedRollout{early, later} {
			if ended := r.waitPhase("succeeded", 1).GetEnded().AsTime(); time.Since(ended).Abs() > time.Minute {
				t.Errorf("a rollout counts as ended at %s", ended)
			}
		}
		later.steer("rollback")
		sites["gd"].waitServes("prod/web:live", first)
	})
}

// A city can't tell its parent's drift from a fault of its own. It names both, and its advice ends the problem.
func TestClock_ParentDrifts(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		f := startRenewing(t, "hq/hq-a", "hq/sz/sz")
		hq, sz := f.sites["hq-a"], f.sites["sz"]
		sz.stop()
		for minutes := range time.Duration(8) {
			hq.host.SetClock(minutes * time.Minute)
			time.Sleep(time.Minute)
		}
		sz.start()
		hq.waitSiteState("sz", "degraded", "the clocks of sz and hq-a differ by 7m")
		sz.waitDoctorCheck("clock", "fail", "check the date at sz and at hq-a")

		hq.host.SetClock(0)
		_, err := hq.admin.AcceptClock(t.Context(), &adminv1.AcceptClockRequest{})
		must(t, err)
		hq.waitSiteState("sz", "synced")
		hq.waitSiteState("hq-a", "synced")
	})
}

func TestClock_InstalledInTheFuture(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq := startRenewing(t, "hq/hq-a").sites["hq-a"]
		time.Sleep(10 * time.Second)
		hq.host.SetClock(-3 * oneDay)
		_, err := hq.admin.AcceptClock(t.Context(), &adminv1.AcceptClockRequest{})
		must(t, err)
		hq.waitDoctorCheck("authority", "warn", "it begins at", "wait until it begins")
		hq.waitDoctorCheck("certificate", "fail", "while the clock of headquarters was ahead")
		_, err = hq.admin.CreateToken(t.Context(), &adminv1.CreateTokenRequest{Group: "hq/sz", Site: "sz"})
		must(t, checkContains(fmt.Sprint(err), "no site can join yet", "install headquarters again"))
	})
}

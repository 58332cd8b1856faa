package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func TestDamage_EachFileOfACity(t *testing.T) {
	for harm := range harms {
		subtestInWorld(t, harm, func(t *testing.T) {
			hq, city := new(disk).startPair(t)
			last := hq.push("app/web:live", image(1<<10, 1))
			city.waitServes("app/web:live", last)
			time.Sleep(10 * time.Second)
			var names []string
			must(t, fs.WalkDir(os.DirFS(city.dir+"/data"), ".", func(name string, e fs.DirEntry, err error) error {
				if name == "registry" {
					return fs.SkipDir
				} else if e.Type().IsRegular() {
					names = append(names, name)
				}
				return err
			}))
			must(t, checkContains(fmt.Sprint(names), "raft.db", "meta.db", "cache.db", "calls.log", "servers.json"))
			for _, name := range names {
				t.Log(name)
				path := filepath.Join(city.dir, "data", name)
				running, _ := os.ReadFile(path)
				city.kill()
				_ = atomicfile.Create(path, running, 0o600) // a stop removes some files
				city.damageFile(name, harm)
				hq.linkTo(city).Cut()
				city.start()
				city.waitServes("app/web:live", last)
				hq.linkTo(city).Heal()
				last = hq.push("app/web:live", image(1<<10, 1))
				city.waitServes("app/web:live", last)
				hq.waitSiteState("c", "synced")
			}
			for _, name := range []string{"raft/raft.db", "store/meta.db"} {
				_, err := os.Stat(filepath.Join(city.dir, "data", name+".damaged"))
				must(t, err)
			}
			must(t, checkContains(city.log.String(), "the raft log was moved aside", "meta.db was moved aside"))
		})
	}
}

// The first member's file lists only itself if the others have joined later. It must not found a second group.
func TestDamage_VoterReturnsAsANewServer(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, new(disk).specs("hq", "hq-a", "hq-b", "hq-c")...)
		a, b := sites["hq-a"], sites["hq-b"]
		old := b.member(func(m *adminv1.MemberInfo) bool { return m.GetSite() == "hq-a" }).GetId()
		time.Sleep(10 * time.Second)
		a.kill()
		a.damageFile("raft/raft.db", "empty")
		a.settings = regexp.MustCompile(`, hq-[bc]: "[^"]*"`).ReplaceAllString(a.settings, "")
		a.start()
		b.member(func(m *adminv1.MemberInfo) bool { return m.GetSite() == "hq-a" && m.GetVoter() && m.GetId() != old })
		a.waitServes("app/web:1", b.push("app/web:1", image(1<<10, 1)))
	})
}

func TestDamage_LoneHeadquartersLosesItsStore(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, city := new(disk).startPair(t)
		one := hq.push("app/web:1", image(1<<10, 1))
		city.waitServes("app/web:1", one)
		hq.kill()
		hq.damageFile("store/meta.db", "zeros")
		hq.start()
		hq.waitReady()
		city.waitServes("app/web:2", hq.push("app/web:2", image(1<<10, 1)))
		hq.waitDeliveredEverywhere("app/web:1", one)
	})
}

// The test follows the steps of docs/fix/disk.md.
func TestDamage_GroupNeedsTheLog(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, append(new(disk).specs("hq", "hq-a"), new(disk).specs("hq/gd", "gd-a", "gd-b")...)...)
		hq, gd := sites["hq-a"], sites["gd-a"]
		one := hq.push("app/web:1", image(1<<10, 1))
		hq.waitDeliveredEverywhere("app/web:1", one)
		waits := func(s *site) {
			s.kill()
			s.damageFile("raft/raft.db", "zeros")
			s.start()
			s.waitNotReady("can't do without it", "Damaged files")
			s.waitServes("app/web:1", one)
			_, err := os.Stat(s.dir + "/data/raft/raft.db")
			must(t, err)
		}
		waits(gd)
		hq.waitSiteState("gd-a", "unreachable", "the raft log of gd-a is damaged")
		for _, s := range []*site{gd, sites["gd-b"]} {
			s.stop()
			must(t, errors.Join(os.RemoveAll(s.dir+"/data/raft"), os.RemoveAll(s.dir+"/data/store")))
		}
		gd.start()
		sites["gd-b"].start()
		hq.waitDeliveredEverywhere("app/web:2", hq.push("app/web:2", image(1<<10, 1)))
		waits(hq)
	})
}

func TestDisk_FullAtTheStart(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		var d disk
		hq, city := d.startPair(t)
		one := hq.push("app/web:1", image(1<<10, 1))
		city.waitServes("app/web:1", one)
		city.stop()
		d.set(func(site, _ string) error { return map[string]error{"c": syscall.ENOSPC}[site] })
		city.start()
		two := hq.push("app/web:2", image(1<<10, 1))

		const full = "the disk of the agent is full"
		city.waitServes("app/web:1", one)
		city.waitNotReady(full)
		_, err := city.get("/healthz")
		must(t, err)
		hq.waitSiteState("c", "unreachable", full)
		eventually(t, "doctor names the disk", func() error {
			stream, err := city.admin.Doctor(t.Context(), &adminv1.DoctorRequest{})
			if err != nil {
				return err
			}
			resp, err := stream.Recv()
			return errors.Join(err, checkContains(resp.String(), full, "free space on"))
		})
		if time.Sleep(time.Minute); strings.Count(city.log.String(), full) != 1 {
			t.Errorf("the log does not name the disk once: %s", city.log.String())
		}

		d.set(nil)
		city.waitServes("app/web:2", two)
		hq.waitSiteState("c", "synced")
	})
}

func TestDisk_OfTheRootHangs(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		var d disk
		sites := start(t, append(d.specs("hq", "hq-a", "hq-b", "hq-c"), d.specs("hq/c", "c")...)...)
		root := sites[sites["hq-a"].member(leadsGroup).GetSite()]
		other := sites[root.member(func(m *adminv1.MemberInfo) bool { return !leadsGroup(m) }).GetSite()]
		hangs, answer := context.WithCancel(t.Context())
		defer answer()
		d.set(func(site, op string) error {
			if site == root.name && strings.HasPrefix(op, "raft.") {
				<-hangs.Done()
			}
			return nil
		})
		one := other.push("app/web:1", image(1<<10, 1))
		sites["c"].waitServes("app/web:1", one)
		root.waitNotReady("disk")
		other.waitSiteState(root.name, "unreachable", "the disk of the agent fails")
		answer()
		other.waitDeliveredEverywhere("app/web:1", one)
		root.waitReady()
	})
}

package agent

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/fanout-io/fanout/internal/testing/stalepage"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/history"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func TestDamage_StalePages(t *testing.T) {
	for _, name := range []string{"raft/raft.db", "store/meta.db", "store/cache.db"} {
		subtestInWorld(t, filepath.Base(name), func(t *testing.T) {
			hq, city := new(disk).startPair(t)
			var copies stalepage.History
			for i := range 20 {
				ref := fmt.Sprint("app/web:", i)
				city.waitServes(ref, hq.push(ref, image(100, 1)))
				synctest.Wait()
				copies.Add(t, city.dataPath(name))
			}
			city.kill()
			copies.Add(t, city.dataPath(name))
			intact := city.databaseFiles()
			for seed := range uint64(12) {
				t.Log("seed", seed)
				for path, content := range intact {
					must(t, os.WriteFile(path, content, 0o600))
				}
				must(t, os.WriteFile(city.dataPath(name), copies.Draw(seed), 0o600))
				city.start()
				ref := fmt.Sprint("app/new:", seed)
				city.waitServes(ref, hq.push(ref, image(100, 1)))
				city.stop()
			}
		})
	}
}

// bbolt finds nothing wrong with these files.
func TestDamage_WellFormedDatabase(t *testing.T) {
	for name, damage := range map[string]func(*site){
		"term":          func(s *site) { s.putInDatabase("raft/raft.db", "conf", "CurrentTerm", "1") },
		"index":         func(s *site) { s.putInDatabase("raft/raft.db", "logs", "x", "") },
		"entry type":    func(s *site) { s.appendToLog(77, nil) },
		"configuration": func(s *site) { s.appendToLog(raft.LogConfiguration, []byte("noise")) },
		"format":        func(s *site) { s.putInDatabase("store/meta.db", "state", "format", "\x00") },
		"incarnation":   func(s *site) { s.putInDatabase("store/meta.db", "state", "incarnation", "a/b") },
		"ref":           func(s *site) { s.putInDatabase("store/meta.db", "refs", "app/web:1", "noise") },
		"value":         func(s *site) { s.putInDatabase("store/meta.db", "values", history.LossKey, "noise") },
	} {
		subtestInWorld(t, name, func(t *testing.T) {
			hq, city := new(disk).startPair(t)
			city.waitServes("app/web:1", hq.push("app/web:1", image(100, 1)))
			time.Sleep(10 * time.Second)
			city.stop()
			damage(city)
			city.start()
			city.waitServes("app/web:1", hq.push("app/web:1", image(100, 1)))
			must(t, checkContains(city.log.String(), "was moved aside"))
		})
	}
}

func TestDamage_DivergedMemberKeepsServing(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, city := new(disk).startPair(t)
		one := hq.push("app/web:1", image(100, 1))
		city.waitServes("app/web:1", one)
		city.stop()
		must(t, os.WriteFile(city.dataPath("raft/diverged"), []byte("in records"), 0o600))
		city.start()
		city.waitNotReady("differs", "move 'raft' and 'store'")
		city.waitServes("app/web:1", one)
	})
}

const newerData, wayBack = "data of a newer version", "Go back to an earlier version"

func TestNewerData_AtTheStart(t *testing.T) {
	for name, write := range map[string]func(*site){
		"store":                    (*site).writeNewerStore,
		"entry":                    (*site).writeNewerEntry,
		"snapshot":                 (*site).writeNewerSnapshot,
		"item of a snapshot":       func(s *site) { s.writeSnapshot(catalog.FeatureLevel, &catalogv1.SnapshotItem{}) },
		"store, unreadable log":    func(s *site) { s.writeNewerStore(); s.damageFile("raft/raft.db", "zeros") },
		"snapshot, unreadable log": func(s *site) { s.writeNewerSnapshot(); s.damageFile("raft/raft.db", "zeros") },
		"entry, unreadable store":  func(s *site) { s.writeNewerEntry(); s.damageFile("store/meta.db", "zeros") },
		"entry, unreadable entry":  func(s *site) { s.appendToLog(77, nil); s.writeNewerEntry() },
	} {
		subtestInWorld(t, name, func(t *testing.T) {
			hq, city := new(disk).startPair(t)
			one := hq.push("app/web:1", image(100, 1))
			city.waitServes("app/web:1", one)
			time.Sleep(10 * time.Second)
			city.stop()
			write(city)
			before := city.databaseFiles()
			city.start()

			city.waitNotReady(newerData, wayBack)
			hq.waitSiteState("c", "unreachable", newerData)
			eventually(t, "doctor says what to do", func() error {
				stream, err := city.admin.Doctor(t.Context(), &adminv1.DoctorRequest{})
				if err != nil {
					return err
				}
				resp, err := stream.Recv()
				return errors.Join(err, checkContains(resp.String(), newerData, wayBack))
			})
			time.Sleep(time.Minute)
			city.waitServes("app/web:1", one)
			if n := strings.Count(city.log.String(), wayBack); n != 1 {
				t.Errorf("the log says %d times what to do", n)
			}
			city.stop()
			if !maps.EqualFunc(before, city.databaseFiles(), bytes.Equal) {
				t.Error("the agent has changed its files")
			}
		})
	}
}

func TestNewerData_NoGarbageCollection(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq := start(t, spec{name: "hq", group: "hq", supervised: true, keys: ", gc: {interval: 1h, grace: 1h}"})["hq"]
		img := image(100, 1)
		hq.pushByDigest("app/untagged", img)
		hq.stop()
		hq.writeNewerEntry()
		longAgo := time.Now().Add(-30 * oneDay)
		must(t, filepath.WalkDir(hq.dataPath("registry"), func(path string, _ fs.DirEntry, err error) error {
			return errors.Join(err, os.Chtimes(path, longAgo, longAgo))
		}))
		hq.start()
		time.Sleep(3 * time.Hour)
		must(t, checkContains(hq.log.String(), "garbage is collected later", errNoAgent.Error()))
		_, err := os.Stat(hq.storagePath(blobFile(registry.DigestOf(img.Blobs[0]))))
		must(t, err)
	})
}

// Headquarters has no parent, so its member reports to the other members.
func TestNewerData_AtAMemberOfHeadquarters(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, new(disk).specs("hq", "hq-a", "hq-b", "hq-c")...)
		time.Sleep(10 * time.Second)
		sites["hq-c"].stop()
		sites["hq-c"].writeNewerEntry()
		sites["hq-c"].start()
		sites["hq-a"].waitSiteState("hq-c", "unreachable", newerData)
	})
}

// The newer entry arrives from the leader. That has no supervisor, so it starts with the entry in its log.
func TestNewerData_FromTheGroup(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"},
			spec{name: "gd-a", group: "hq/gd"}, spec{name: "gd-b", group: "hq/gd", supervised: true},
			spec{name: "gd-c", group: "hq/gd", supervised: true})
		hq, leader, member, third := sites["hq"], sites["gd-a"], sites["gd-b"], sites["gd-c"]
		one := hq.push("app/web:1", image(100, 1))
		hq.waitDeliveredEverywhere("app/web:1", one)
		time.Sleep(10 * time.Second)
		leader.kill()
		member.kill()
		third.kill()
		for range 10 { // the longer log wins the election
			leader.writeNewerEntry()
		}
		member.start()
		leader.start()
		defer leader.kill()
		// Unlike a newer leader, this one ends at the entry, perhaps before it has told the member that the entry is
		// committed. With the third vote, the member then commits it itself.
		until(t, "the leader has ended", func() bool {
			_, err := leader.get("/metrics")
			return err != nil
		})
		third.start()
		member.waitNotReady(newerData, wayBack)
		member.waitServes("app/web:1", one)
		hq.waitSiteState("gd-b", "unreachable", newerData)
	})
}

package integration

import (
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// afterRestore is by how much the revisions continue higher after a restore.
const afterRestore = 1 << 32

// foreign waits until tree reports that a group has a foreign epoch and how to accept it, with the given
// words.
func foreign(hq, child *site, words ...string) {
	hq.t.Helper()
	eventually(hq.t, child.group+" says foreign epoch", func() error {
		var tree struct {
			Groups []struct{ Group, State, Reason string }
		}
		if _, err := hq.getDocument(&tree, "tree"); err != nil {
			return err
		}
		for _, g := range tree.Groups {
			if g.Group == child.group {
				if g.State == "degraded" {
					return checkContains(g.Reason, append(words, "foreign epoch", "fanoutctl --server "+child.advertised()+" epoch accept")...)
				}
				return fmt.Errorf("%+v", g)
			}
		}
		return fmt.Errorf("it is not in the tree")
	})
}

type restoredDoc struct {
	Epoch, From string
	Revision    uint64
	Records     int
}

type acceptedDoc struct {
	Epoch, Held  string
	HeldRevision int
}

// TestHeadquartersRestoredFromABackup_Long: groups that are not ahead of the backup follow it by themselves, and
// nothing is sent again. Groups that are ahead keep what they have until an operator accepts the epoch.
func TestHeadquartersRestoredFromABackup_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	for _, c := range []struct {
		name, keep string
		own        bool // registries have their own processes
	}{
		{name: "registries lost too"}, {name: "registries survive", own: true}, {name: "embedded registries kept", keep: "registry"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			survives := c.own || c.keep != ""
			sites := start(t,
				spec{name: "hq-a", group: "hq", registry: c.own}, spec{name: "hq-b", group: "hq", registry: c.own},
				spec{name: "gd-a", group: "hq/gd"}, spec{name: "fs-a", group: "hq/fs"},
			)
			hq, gd, fs := sites["hq-a"], sites["gd-a"], sites["fs-a"]
			digests := map[string]string{}
			put := func(ref string, at ...*site) {
				t.Helper()
				digests[ref] = push(t, hq, ref, image(t, 1<<16, 1))
				for _, s := range at {
					waitServes(t, s, ref, digests[ref])
				}
			}
			for i := range 3 {
				put(fmt.Sprintf("app/web:%d", i), gd, fs, sites["hq-b"])
			}
			backup := filepath.Join(t.TempDir(), "catalog")
			var saved restoredDoc
			hq.ctlJSON(&saved, "catalog", "save", backup)
			if saved.Revision != 3 || saved.Records != 3 {
				t.Fatalf("saved: %+v", saved)
			}
			gd.kill() // so it is not ahead of the backup
			for i := 3; i < 6; i++ {
				put(fmt.Sprintf("app/web:%d", i), fs, sites["hq-b"])
			}
			hq.requireCtlFails("dataDir", "catalog", "restore", backup)
			fs.requireCtlFails("no foreign epoch", "epoch", "accept")

			destroyGroup(c.keep, hq, sites["hq-b"])
			gd.start()
			gd.waitReady()
			foreign(hq, fs)
			gd.requireCtlFails("not headquarters", "catalog", "restore", backup)
			other := sites["hq-a"]
			if rootOf(t, sites, hq) == other {
				other = sites["hq-b"]
			}
			var restored restoredDoc
			other.ctlJSON(&restored, "catalog", "restore", backup) // at a member that is not the root
			if restored.Revision != afterRestore+3 || restored.Records != 3 || restored.From != saved.Epoch || restored.Epoch == saved.Epoch {
				t.Errorf("restored: %+v after %+v", restored, saved)
			}
			// This group is ahead of the backup, and has a base with a higher revision than what arrives now.
			foreign(hq, fs, "has epoch "+restored.Epoch)
			put("app/web:5", gd)
			put("app/new:1", gd)
			for _, s := range []string{"hq-a", "hq-b"} {
				if n := sites[s].metric("fanout_tree_resyncs_sent_total"); n != 0 {
					t.Errorf("%s sent %v resyncs", s, n)
				}
			}
			for ref, digest := range map[string]string{"app/web:0": digests["app/web:0"], "app/web:4": digests["app/web:4"]} {
				waitServes(t, fs, ref, digest)
			}
			if err := checkGone(t, fs, "app/new:1"); err != nil {
				t.Errorf("a foreign epoch was followed: %v", err)
			}
			var accepted acceptedDoc
			eventually(t, "the foreign epoch is accepted", func() error { // fails while the group has no parent
				out, code := fs.ctl("epoch", "accept", "-o", "json")
				if code != 0 {
					return fmt.Errorf("exit code %d", code)
				}
				return json.Unmarshal(out, &accepted)
			})
			if accepted.Epoch != restored.Epoch || accepted.Held != saved.Epoch || accepted.HeldRevision != 6 {
				t.Errorf("accepted: %+v", accepted)
			}
			waitServes(t, fs, "app/new:1", digests["app/new:1"])
			waitServes(t, fs, "app/web:5", digests["app/web:5"])
			waitServes(t, fs, "app/web:4", digests["app/web:4"]) // no longer in the catalog, so it stays
			fs.ctlJSON(&accepted, "epoch", "accept")             // each step of a restore can be repeated
			if accepted.Epoch != restored.Epoch || accepted.Held != restored.Epoch {
				t.Errorf("accepted again: %+v", accepted)
			}
			root := rootOf(t, sites, hq)
			for s, reason := range map[*site]string{root: "CatalogRestored", fs: "EpochAccepted"} {
				out, _ := s.ctl("events", "-o", "json")
				if err := checkContains(string(out), reason, "local"); err != nil {
					t.Errorf("events of %s: %v", s.name, err)
				}
			}
			// Content that no registry of headquarters has any more is fetched from the groups below.
			hq.waitDeliveredEverywhere("app/web:0", digests["app/web:0"])
			for _, s := range []string{"hq-a", "hq-b"} {
				requireComplete(t, sites[s], "app/web:0", digests["app/web:0"])
			}
			if survives {
				// What was pushed after the backup is not treated as a new push. It is published only on
				// request.
				hq.mustCtl("publish", "app/web:4", "--wait")
				for _, s := range sites {
					waitServes(t, s, "app/web:4", digests["app/web:4"])
				}
			}
		})
	}
}

// TestHeadquartersAdoptsFromAProvince_Long: there is no backup, but a group below still has the catalog.
func TestHeadquartersAdoptsFromAProvince_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	sites := start(t,
		spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", extra: "subscribe: {repositories: [\"app/**\"]}\n"}, spec{name: "fs-a", group: "hq/fs"},
	)
	hq, gd, fs := sites["hq-a"], sites["gd-a"], sites["fs-a"]
	web, db := push(t, hq, "app/web:1", image(t, 1<<16, 1)), push(t, hq, "db/x:1", image(t, 1<<16, 1))
	waitServes(t, gd, "app/web:1", web)
	waitServes(t, fs, "db/x:1", db)
	waitServes(t, fs, "app/web:1", web)
	eventually(t, "the provinces are where headquarters was", func() error {
		for _, s := range []*site{gd, fs} {
			if n := s.metric("fanout_tree_revision"); n != 2 {
				return fmt.Errorf("%s is at revision %v", s.name, n)
			}
		}
		return nil
	})
	destroyGroup("", hq)
	hq.requireCtlFails("app/**", "catalog", "adopt", "--from", gd.fabric)
	var restored restoredDoc
	hq.ctlJSON(&restored, "catalog", "adopt", "--from", fs.fabric)
	if restored.Revision != afterRestore+2 || restored.Records != 2 {
		t.Errorf("adopted: %+v", restored)
	}
	next := push(t, hq, "app/web:2", image(t, 1<<16, 1))
	waitServes(t, gd, "app/web:2", next)
	waitServes(t, fs, "app/web:2", next)
	if n := hq.metric("fanout_tree_resyncs_sent_total"); n != 0 {
		t.Errorf("%v resyncs", n)
	}
	waitServes(t, gd, "app/web:1", web)
	waitServes(t, fs, "db/x:1", db)
}

// TestHeadquartersStartsEmpty_Long: headquarters starts with an empty catalog. Each group below keeps what it has
// until an operator accepts the new epoch there.
func TestHeadquartersStartsEmpty_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "sz-a", group: "hq/gd/sz"})
	hq, gd, sz := sites["hq-a"], sites["gd-a"], sites["sz-a"]
	digests := map[string]string{}
	for _, ref := range []string{"app/web:1", "app/old:1", "app/web:2"} {
		digests[ref] = push(t, hq, ref, image(t, 1<<16, 1))
		waitServes(t, sz, ref, digests[ref])
	}
	destroyGroup("", hq)
	// One has the same revision as in the old catalog, the other a lower one.
	first, second := push(t, hq, "app/web:1", image(t, 1<<16, 1)), ""
	eventually(t, "it is published", func() error {
		if len(hq.where("app/web:1")) == 0 {
			return errors.New("not in the catalog")
		}
		return nil
	})
	second = push(t, hq, "app/web:2", image(t, 1<<16, 1))
	foreign(hq, gd)
	for s, words := range map[*site][]string{gd: {"foreign epoch", "epoch accept"}, hq: {"hq/gd has the catalog of another history", "epoch accept"}} {
		all, _ := s.doctor()
		if err := all[s.name]["epoch"].checkState(map[bool]string{true: "fail", false: "warn"}[s == gd], words...); err != nil {
			t.Errorf("doctor at %s: %v", s.name, err)
		}
	}
	for _, w := range hq.where("app/web:1") { // the revision that the others report belongs to another image
		if w.Site != "hq-a" && (w.State != "unknown" || w.Digest != "" || !strings.Contains(w.Reason, "another history")) {
			t.Errorf("before the new catalog is accepted: %+v", w)
		}
	}
	for _, s := range []*site{gd, sz} {
		for ref, digest := range digests {
			waitServes(t, s, ref, digest)
		}
	}
	for _, s := range []*site{gd, sz} {
		foreign(hq, s)
		s.mustCtl("epoch", "accept")
		waitServes(t, s, "app/web:1", first)
		waitServes(t, s, "app/web:2", second)
		waitServes(t, s, "app/old:1", digests["app/old:1"]) // not in the new catalog
		if s == gd {
			waitServes(t, sz, "app/web:1", digests["app/web:1"])
		}
	}
	third := push(t, hq, "app/web:3", image(t, 1<<16, 1))
	waitServes(t, sz, "app/web:3", third)
	eventually(t, "all is well", func() error {
		for _, w := range hq.where("app/web:1") {
			if w.State != "delivered" {
				return fmt.Errorf("%+v", w)
			}
		}
		return nil
	})
}

// TestHeadquartersDiskRestored_Long: a copy of headquarters' disk brings back its epoch without its newest changes. A group that
// has these can't accept the others under the same epoch, and learns how to receive the catalog again.
func TestHeadquartersDiskRestored_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"})
	hq, gd := sites["hq-a"], sites["gd-a"]
	kept := push(t, hq, "app/web:1", image(t, 1<<14, 1))
	waitServes(t, gd, "app/web:1", kept)
	hq.kill()
	backup := t.TempDir()
	if out, err := exec.Command("cp", "-a", hq.dir+"/.", backup).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	hq.start()
	hq.waitReady()
	waitServes(t, gd, "app/web:2", push(t, hq, "app/web:2", image(t, 1<<14, 1)))
	hq.kill()
	if out, err := exec.Command("sh", "-c", `rm -rf "$1"/* && cp -a "$2"/. "$1"`, "sh", hq.dir, backup).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	hq.start()
	hq.waitReady()
	other := push(t, hq, "app/web:2", image(t, 1<<14, 1))
	newest := push(t, hq, "app/web:3", image(t, 1<<14, 1))
	eventually(t, "the group says what to do", func() error {
		all, _ := gd.doctor()
		return all["gd-a"]["epoch"].checkState("fail", "foreign epoch", "other changes in epoch", "move 'raft' and 'store' out of each dataDir")
	})
	gd.requireCtlFails("move 'raft' and 'store' out of each dataDir", "epoch", "accept")
	for _, w := range hq.where("app/web:2") {
		if w.Site == "gd-a" && (w.State != "unknown" || w.Digest != "") {
			t.Errorf("it shows another image: %+v", w)
		}
	}
	destroyGroup("registry", gd)
	for ref, digest := range map[string]string{"app/web:1": kept, "app/web:2": other, "app/web:3": newest} {
		waitServes(t, gd, ref, digest)
	}
}

// TestRescueThroughAnyMemberNamesWhoAsked_Long: a member that is not the root forwards the name of the user who
// restores a catalog or accepts an epoch.
func TestRescueThroughAnyMemberNamesWhoAsked_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	issue := newAuthority(t)
	layout := func(name, group string) spec {
		return spec{name: name, group: group, extra: tlsConfig(issue("--group", group, "--site", name))}
	}
	sites := start(t, layout("hq-a", "hq"), layout("hq-b", "hq"), layout("gd-a", "hq/gd"), layout("gd-b", "hq/gd"))
	digest := push(t, sites["hq-a"], "app/web:1", image(t, 1<<16, 1))
	waitServes(t, sites["gd-a"], "app/web:1", digest)
	waitServes(t, sites["gd-b"], "app/web:1", digest)
	user := issue("--user", "alice")
	alice := func(s *site, args ...string) string {
		t.Helper()
		flags := []string{"--tls-cert", user + "/tls.crt", "--tls-key", user + "/tls.key", "--tls-ca", user + "/ca.crt", "--trust-domain", "example.com"}
		out, code := s.ctl(append(flags, args...)...)
		if code != 0 {
			t.Fatalf("%s: fanoutctl %v: exit code %d", s.name, args, code)
		}
		return string(out)
	}
	// members of a group: its root, and another.
	members := func(group string) (root, other *site) {
		t.Helper()
		eventually(t, group+" has a root", func() error {
			root, other = nil, nil
			for _, s := range sites {
				switch {
				case s.group != group:
				case s.metric("fanout_tree_root") == 1:
					root = s
				default:
					other = s
				}
			}
			if root == nil || other == nil {
				return errors.New("none")
			}
			return nil
		})
		return root, other
	}
	backup := filepath.Join(t.TempDir(), "catalog")
	alice(sites["gd-a"], "catalog", "save", backup)
	destroyGroup("", sites["hq-a"], sites["hq-b"])
	root, other := members("hq")
	alice(other, "catalog", "restore", backup)
	if err := checkContains(alice(root, "events"), "CatalogRestored", "alice restored"); err != nil {
		t.Error(err)
	}
	root, other = members("hq/gd")
	alice(other, "epoch", "accept", "some-other")
	if err := checkContains(alice(root, "events"), "EpochAccepted", "alice accepted epoch some-other"); err != nil {
		t.Error(err)
	}
}

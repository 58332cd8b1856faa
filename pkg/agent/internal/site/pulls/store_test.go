package pulls

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func open(dir string) *Store { return Open(dir, "hq/gd", slog.New(slog.DiscardHandler)) }

// catalogWith returns the catalog of a province whose parent has sent a table. Only the project shop is public.
func catalogWith(t *testing.T, epoch string, version uint64, private string) *catalog.Snapshot {
	t.Helper()
	doc := &catalogv1.GroupConfig{Name: "all", Groups: []string{"**"}, Pull: &catalogv1.PullRules{Private: private}}
	documents, err := catalog.GroupConfigsChange(&catalogv1.GroupConfigs{Configs: []*catalogv1.GroupConfig{doc}})
	must(t, err)
	table, _ := pull.TableOf(nil).WithProjects([]string{"shop"})
	access := &catalogv1.Access{Epoch: epoch, Version: version,
		GroupConfigs: documents.GetSetGroupConfigs().GetConfigs(), Pull: table.Change().GetSetPullAccess().GetPull()}
	return catalogOf(t, access)
}

func catalogOf(t *testing.T, access *catalogv1.Access) *catalog.Snapshot {
	t.Helper()
	m := catalog.New()
	change := &catalogv1.Change{Kind: &catalogv1.Change_SetAccess{SetAccess: &catalogv1.SetAccess{Access: access}}}
	must(t, m.Apply(&catalogv1.Command{Level: catalog.FeatureLevel, Changes: []*catalogv1.Change{change}})[0].Err)
	return m.Snapshot()
}

func closes(k *Store, repo string) bool {
	p := k.Pulls()
	return p != nil && p.NeedsLogin != nil && p.NeedsLogin(repo)
}

// TestUpdate: only an admin's decision opens a registry again, and a restart changes nothing.
func TestUpdate(t *testing.T) {
	dir, names := t.TempDir(), &naming.Names{}
	k := open(dir)
	for _, step := range []struct {
		what   string
		snap   *catalog.Snapshot
		closed bool
	}{
		{"no setting", catalogWith(t, "first", 1, ""), false},
		{"the setting", catalogWith(t, "first", 5, "login"), true},
		{"lost data", catalog.New().Snapshot(), true},
		{"a parent that is behind", catalogWith(t, "first", 4, ""), true},
		{"a backup from before the setting", catalogWith(t, "second", 1, ""), true},
		{"the setting again", catalogWith(t, "second", 2, "login"), true},
		{"the setting is deleted", catalogWith(t, "second", 3, ""), false},
		{"the setting once more", catalogWith(t, "second", 4, "login"), true},
		{"another headquarters opens it", catalogWith(t, "third", 1, "open"), false},
	} {
		k.Update(step.snap, names)
		for _, k := range []*Store{k, open(dir)} {
			if closes(k, "payroll/app") != step.closed || closes(k, "shop/web") {
				t.Errorf("%s: the rules are %+v", step.what, k.current)
			}
		}
		if _, err := os.Stat(filepath.Join(dir, FileName)); (err == nil) != step.closed {
			t.Errorf("%s: the file: %v", step.what, err)
		}
	}
}

// TestOpen: the format of the file is stable, and a file that can't be read opens nothing.
func TestOpen(t *testing.T) {
	const released = `{"format": 1, "epoch": "e", "version": 3, "private": true, "publicProjects": ["shop"], "login": ["shop/keys"],
		"accounts": [{"name": "nodes", "repositories": ["payroll/**"], "hashes": ["hash"]}],
		"names": {"mirror/app": "payroll/app", "mirror/web": "shop/web"}, "later": true}`
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, FileName), []byte(released), 0o600))
	k := open(dir)
	if !closes(k, "mirror/app") || !closes(k, "shop/keys") || closes(k, "mirror/web") || !k.Pulls().MayPull("nodes", "mirror/app") ||
		k.Pulls().MayPull("nodes", "shop/keys") || string(k.Pulls().Accounts["nodes"][0]) != "hash" {
		t.Errorf("the rules are %+v", k.current)
	}
	for _, content := range []string{"", released[:40], "{}", `{"format": 2}`} {
		must(t, os.WriteFile(filepath.Join(dir, FileName), []byte(content), 0o600))
		k := open(dir)
		if k.Update(catalog.New().Snapshot(), &naming.Names{}); !closes(k, "shop/web") {
			t.Errorf("%q opens the registry", content)
		}
		if k.Update(catalogWith(t, "e", 1, "login"), &naming.Names{}); closes(k, "shop/web") || closes(open(dir), "shop/web") {
			t.Errorf("%q is not replaced", content)
		}
	}
}

// TestUpdate_Names: the rules are about the names at headquarters, also those that the agent has forgotten.
func TestUpdate_Names(t *testing.T) {
	dir, snap := t.TempDir(), catalogWith(t, "e", 1, "login")
	rules := naming.RenameRules([]config.Rename{{Match: "payroll/**", As: "shop/internal/**"}, {Match: "shop/web", As: "web"}})
	k, names := open(dir), &naming.Names{Rules: rules}
	for _, repo := range []string{"payroll/app", "shop/web"} {
		names.Claim(repo)
		k.Update(snap, names)
	}
	k = open(dir)
	if k.Update(snap, &naming.Names{Rules: rules}); !closes(k, "shop/internal/app") || closes(k, "web") {
		t.Errorf("the rules are %+v", k.current)
	}
}

// TestUpdate_CannotWrite: the rules apply anyway, and the file follows when the disk works again.
func TestUpdate_CannotWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, names, snap := filepath.Join(t.TempDir(), "missing"), &naming.Names{}, catalogWith(t, "e", 1, "login")
		k := open(dir)
		must(t, os.WriteFile(dir, nil, 0o600))
		if k.Update(snap, names); !closes(k, "payroll/app") {
			t.Error("the registry is open")
		}
		must(t, os.Remove(dir))
		must(t, os.Mkdir(dir, 0o700))
		time.Sleep(RetryAfter)
		if k.Update(snap, names); !closes(open(dir), "payroll/app") {
			t.Error("the file was not written")
		}
	})
}

// TestUpdate_Restored: a restored headquarters closes no public project, and its revocations apply although it lacks the setting.
func TestUpdate_Restored(t *testing.T) {
	const rules = `{"format": 1, "epoch": "old", "version": 3, "private": true, "publicProjects": ["shop"],
		"accounts": [{"name": "lost", "hashes": ["a"]}, {"name": "stolen", "hashes": ["b"]}]}`
	dir, names := t.TempDir(), &naming.Names{}
	must(t, os.WriteFile(filepath.Join(dir, FileName), []byte(rules), 0o600))
	k := open(dir)

	access := catalogWith(t, "new", 1, "").Access()
	access.Revocations = []*catalogv1.Revocation{{Id: "pull-account/stolen", At: timestamppb.Now()}}
	k.Update(catalogOf(t, access), names)
	if accounts := open(dir).Pulls().Accounts; len(accounts) != 1 || accounts["lost"] == nil || !closes(k, "payroll/app") {
		t.Errorf("without the setting, the rules are %+v", k.current)
	}

	saved := catalogWith(t, "new", 2, "login")
	access = proto.CloneOf(saved.Access())
	access.Pull = pull.RestoreChange(saved).GetSetPullAccess().GetPull()
	k.Update(catalogOf(t, access), names)
	if closes(k, "shop/web") || !closes(k, "payroll/app") {
		t.Errorf("before Harbor has answered, the rules are %+v", k.current)
	}
}

package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/app/install/backup"
	"github.com/fanout-io/fanout/pkg/catalog"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// catalogAt returns a saved catalog of headquarters at a revision, with further changes.
func catalogAt(t *testing.T, epoch string, revision uint64, more ...*catalogv1.Change) []byte {
	t.Helper()
	changes := []*catalogv1.Change{{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: epoch}}}}
	for i := range revision {
		changes = append(changes, &catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
			Revision: i + 1, Repository: "app", Tag: fmt.Sprint("v", i), Target: &catalogv1.Descriptor{Digest: digestA}}}})
	}
	m := catalog.New()
	for _, r := range m.Apply(&catalogv1.Command{Level: catalog.FeatureLevel, Changes: append(changes, more...)}) {
		if r.Err != nil {
			t.Fatal(r.Err)
		}
	}
	var b bytes.Buffer
	if _, err := m.Snapshot().WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// TestSave_KeepsTheBetterFile: the file has revision 2, and the daily job runs again at an agent that may lack data.
func TestSave_KeepsTheBetterFile(t *testing.T) {
	for _, tt := range []struct {
		name, epoch string
		revision    uint64
		unavailable string
		code        int
		kept        uint64
	}{
		{"lost its data", "e2", 0, "", exitFailed, 2},
		{"lost its data and got pushes", "e2", 3, "", exitFailed, 2},
		{"alone and behind", "e1", 1, "no leader", exitFailed, 2},
		{"the last member", "e1", 3, "no leader", exitOK, 3},
		{"its machine was reverted", "e1", 1, "", exitOK, 1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			agent := &keeper{has: catalogAt(t, tt.epoch, tt.revision)}
			agent.version = func(context.Context) (*adminv1.VersionResponse, error) {
				return &adminv1.VersionResponse{Site: "hq-0", Unavailable: tt.unavailable}, nil
			}
			yesterday, p := newPod(t).lose(), newPodOf(t, agent)
			file := filepath.Join(t.TempDir(), "backup")
			for _, args := range [][]string{
				{"backup", file, "--config", p.file("fanoutd.yaml")},
				{"catalog", "save", file, "--server", onSocket(t, agent)},
			} {
				p.must(os.WriteFile(file, yesterday, 0o600))
				r := runCtl(t, args...)
				warned := strings.Contains(r.err, "may be out of date: no leader")
				if got := readSavedCatalog(file).Position().GetRevision(); r.code != tt.code || got != tt.kept || warned != (tt.unavailable != "") {
					t.Errorf("%s: %+v, and the file has revision %d", args[0], r, got)
				}
			}
			counts := tt.code == exitOK && tt.unavailable == ""
			if noted := !backup.LastTime(p.data).IsZero(); noted != counts {
				t.Errorf("doctor counts the backup: %v", noted)
			}
		})
	}
}

// TestSave_LosesNoOtherCatalog: a file that has what the agent lacks stays, under its own name or beside the new one.
func TestSave_LosesNoOtherCatalog(t *testing.T) {
	restored := func(epoch string) []byte {
		monday := &catalogv1.Position{Epoch: "e1", Revision: 1, Sum: make([]byte, 16)}
		return catalogAt(t, "empty", 0, &catalogv1.Change{Kind: &catalogv1.Change_RestoreCatalog{
			RestoreCatalog: &catalogv1.RestoreCatalog{Id: "r1", Begin: true, End: true, Epoch: epoch,
				Ancestors: []*catalogv1.Ancestor{{Position: monday}}}}})
	}
	for name, tt := range map[string]struct {
		inFile, atAgent []byte
		code            int
		keptAs          string
	}{
		"a province":       {written(t), written(t, "**"), exitFailed, ""},
		"no images yet":    {catalogAt(t, "e1", 0), catalogAt(t, "e2", 0), exitOK, ".e1-0"},
		"an older backup":  {written(t), restored("e2"), exitOK, ".e1-2"},
		"a second restore": {restored("e2"), restored("e3"), exitOK, ".e2-1"},
	} {
		file := filepath.Join(t.TempDir(), "catalog")
		if err := os.WriteFile(file, tt.inFile, 0o600); err != nil {
			t.Fatal(err)
		}
		r := runCtl(t, "--server", onSocket(t, &keeper{has: tt.atAgent}), "catalog", "save", file)
		kept, _ := os.ReadFile(file + tt.keptAs)
		if r.code != tt.code || !bytes.Equal(kept, tt.inFile) || !strings.Contains(r.err, file+tt.keptAs) {
			t.Errorf("%s: %+v", name, r)
		}
		if now, _ := os.ReadFile(file); tt.code == exitOK && !bytes.Equal(now, tt.atAgent) {
			t.Errorf("%s: the agent's catalog was not saved", name)
		}
	}
}

// restoreAt restores a catalog, and returns the warnings.
func restoreAt(t *testing.T, agent *keeper, saved []byte) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "catalog")
	if err := os.WriteFile(file, saved, 0o600); err != nil {
		t.Fatal(err)
	}
	r := runCtl(t, "--server", onSocket(t, agent), "catalog", "restore", file)
	if r.code != exitOK {
		t.Fatalf("%+v", r)
	}
	return r.err
}

func TestCatalogRestore_LostRollbacks(t *testing.T) {
	wave := &catalogv1.Wave{Name: "one", Groups: []string{"hq/gd"}, MaxConcurrent: 1, OnFailure: "pause", OnOffline: "skip"}
	start := &catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: &catalogv1.Rollout{
		Id: "r1", Plan: &catalogv1.Plan{Waves: []*catalogv1.Wave{wave}},
		Items: []*catalogv1.RolloutItem{{Repository: "app", Tag: "live", Target: &catalogv1.Descriptor{Digest: digestA}}},
	}}}}
	got := restoreAt(t, &keeper{}, catalogAt(t, "e1", 1, start))
	if !strings.Contains(got, "rollbacks since the backup are lost") || !strings.Contains(got, "rollout show r1") {
		t.Errorf("with a rollout: %q", got)
	}
	if got := restoreAt(t, &keeper{}, catalogAt(t, "e1", 1)); got != "" {
		t.Errorf("without a rollout: %q", got)
	}
}

func TestCatalogRestore_OtherAuthority(t *testing.T) {
	old := &catalogv1.Authority{Key: []byte("old"), ChangedAt: timestamppb.Now(), Trusted: [][]byte{make([]byte, 32)}}
	saved := catalogAt(t, "e1", 1, &catalogv1.Change{Kind: &catalogv1.Change_SetAuthority{SetAuthority: &catalogv1.SetAuthority{Authority: old}}})
	for own, warns := range map[*catalogv1.Authority]bool{nil: false, old: false, {Key: []byte("new")}: true} {
		if got := restoreAt(t, &keeper{issuer: own}, saved); strings.Contains(got, "another CA") != warns {
			t.Errorf("with the CA %q: %q", own.GetKey(), got)
		}
	}
}

func TestSave_LinksAndSpecialFiles(t *testing.T) {
	server := onSocket(t, &keeper{has: written(t)})
	link, target := filepath.Join(t.TempDir(), "link"), filepath.Join(t.TempDir(), "target")
	if err := os.Symlink(target, link); err != nil {
		t.Fatal(err)
	}
	socket := strings.TrimPrefix(server, "unix:")
	for name, want := range map[string]string{link: "is mounted", socket: "not a regular file"} {
		if r := runCtl(t, "--server", server, "catalog", "save", name); r.code != exitFailed || !strings.Contains(r.err, want) {
			t.Errorf("%s: %+v", name, r)
		}
	}
	if err := os.WriteFile(target, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if r := runCtl(t, "--server", server, "catalog", "save", link); r.code != exitOK || readSavedCatalog(target).Position().GetRevision() != 2 {
		t.Errorf("the target of the link has revision %d: %+v", readSavedCatalog(target).Position().GetRevision(), r)
	}
}

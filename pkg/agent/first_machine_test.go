package agent

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc"

	"github.com/fanout-io/fanout/internal/app/install/backup"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestJoin_PushPasswords: a new member of headquarters gets the passwords for pushes, and a province does not.
func TestJoin_PushPasswords(t *testing.T) { inWorld(t, testJoinPushPasswords) }

func testJoinPushPasswords(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	hash, err := bcrypt.GenerateFromPassword([]byte("secret"), bcrypt.MinCost)
	must(t, err)
	users, line := filepath.Join(t.TempDir(), "htpasswd"), fmt.Sprintf("root:%s\n", hash)
	must(t, os.WriteFile(users, []byte(line), 0o600))
	changed := time.Now()
	must(t, os.Chtimes(users, changed, changed))
	machine, _, _ := strings.Cut(f.hq.Config.Fabric.Listen, ":")
	f.hq.restartWith("type: none", fmt.Sprintf("type: embedded\n  listen: %s:5000\n  auth: {htpasswd: %q}", machine, users))
	for _, tt := range []struct{ group, site, before, want string }{
		{"hq/gd", "gd-a", "", ""}, {"hq", "hq-b", "", line}, {"hq", "hq-c", "other-" + line, "other-" + line},
	} {
		host := tt.site + ".example.com"
		e := f.token(tt.group, tt.site, time.Hour, host)
		e.Site.Registry, e.Site.RegistryHosts = config.Registry{Listen: e.Site.Host + ":5000"}, []string{host}
		if tt.before != "" {
			must(t, os.MkdirAll(e.Site.Dir, 0o700))
			must(t, os.WriteFile(filepath.Join(e.Site.Dir, "htpasswd"), []byte(tt.before), 0o600))
		}
		file, err := e.Enroll(t.Context())
		must(t, err)
		s := &joinedSite{t: t, file: file}
		s.start()
		if got, _ := os.ReadFile(s.Config.Registry.Auth.Htpasswd); string(got) != tt.want {
			t.Errorf("%s has the users %q, want %q", tt.site, got, tt.want)
		}
		if info, _ := os.Stat(s.Config.Registry.Auth.Htpasswd); tt.want == line && !info.ModTime().Equal(changed) {
			t.Errorf("the copy is from %s, so doctor would take it for the newest file", info.ModTime())
		}
	}
}

// doctorWarnings collects the fixes of doctor's warnings, by site and check.
type doctorWarnings struct {
	grpc.ServerStream
	t     *testing.T
	fixes map[string]string
}

func (w *doctorWarnings) Context() context.Context { return w.t.Context() }

func (w *doctorWarnings) Send(r *adminv1.DoctorResponse) error {
	for _, c := range r.GetChecks() {
		if c.GetState() == diagnose.CheckWarn {
			w.fixes[r.GetSite()+": "+c.GetName()] = c.GetMend()
		}
	}
	return nil
}

// TestDoctor_FirstMachine: each member names what depends on the first machine. Without an edit of raft.members, that
// machine returns to its group with an empty dataDir.
func TestDoctor_FirstMachine(t *testing.T) { inWorld(t, testDoctorFirstMachine) }

func testDoctorFirstMachine(t *testing.T) {
	all := newIssuingFabric(t, time.Hour).addMembers()
	first := all[0]
	must(t, backup.RecordSuccess(first.Config.DataDir))
	for _, asked := range all {
		w := &doctorWarnings{t: t, fixes: map[string]string{}}
		must(t, asked.admin.Doctor(&adminv1.DoctorRequest{}, w))
		for check, want := range map[string]bool{"hq-a: backup": false, "hq-b: backup": true, "hq-c: backup": true,
			"hq-a: membership": false, "hq-b: membership": false} {
			if _, warns := w.fixes[check]; warns != want {
				t.Fatalf("doctor at %s, %s: %q", asked.Config.Site, check, w.fixes)
			}
		}
	}
	first.restartWith(first.Config.DataDir, t.TempDir())
	first.voters(len(all))
}

// TestJoin_CommonKeys: new members get the chat of the first one, and a province does not. A later difference is a problem.
func TestJoin_CommonKeys(t *testing.T) { inWorld(t, testJoinCommonKeys) }

func testJoinCommonKeys(t *testing.T) {
	const chat = "https://chat.example.com/secret"
	f, file := newIssuingFabric(t, time.Hour), filepath.Join(t.TempDir(), "chat.url")
	must(t, os.WriteFile(file, []byte(chat), 0o600))
	f.hq.restartWith("holds:", fmt.Sprintf("notify: [{urlFile: %q, format: wecom, language: zh}]\nholds:", file))
	second := f.addMembers()[1]
	if got := f.join("hq/gd", "gd-a").Config.Notify; len(got) > 0 {
		t.Errorf("a province has %+v", got)
	}
	requireDifference := func(want string) {
		t.Helper()
		time.Sleep(30 * time.Second)
		stream, err := f.userClient("alice", f.hq).Tree(t.Context(), &adminv1.TreeRequest{})
		must(t, err)
		tree, err := stream.Recv()
		must(t, err)
		text := view.StatusOf(view.TreeOf(tree), view.Rollouts{}, view.Conflicts{}, view.Deletions{}).Text(view.Style{})
		if strings.Contains(text, "members-differ") != (want != "") || !strings.Contains(text, want) {
			t.Fatalf("want the difference %q, but status says:\n%s", want, text)
		}
	}
	requireDifference("")

	copied := filepath.Join(filepath.Dir(second.file), "chat.url")
	must(t, os.WriteFile(copied, []byte(chat+"2"), 0o600))
	requireDifference("hq-b: it differs from hq-a, hq-c in notify")
	must(t, os.WriteFile(copied, []byte(chat+"\n"), 0o600))
	requireDifference("")
	second.restartWith("wecom", "slack")
	requireDifference("in notify.format")
}

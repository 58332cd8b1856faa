package harbor_test

import (
	"context"
	"net/http/httptest"
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/transport/redial/redialtest"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// TestMissing: an account can find out which of its rights are missing in a project. Nobody else may manage webhooks.
func TestMissing(t *testing.T) {
	t.Parallel()
	h := harbortest.New(harbortest.Config{Knobs: harbortest.Knobs{ArtifactRight: true, DeleteRight: true, NoQuotaRight: true}})
	srv := httptest.NewServer(h)
	t.Cleanup(func() { srv.Close(); h.Close() })
	for n := range 101 { // more than fit on a page
		h.SetProject("p"+strconv.Itoa(n), harbortest.Project{Proxy: n == 0})
	}
	c, err := harbor.New(harbor.Config{URL: srv.URL, Username: h.Username(), Password: h.Password()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	projects, err := c.Projects(t.Context())
	if err != nil || len(projects) != 100 {
		t.Fatalf("%d projects, %v", len(projects), err)
	}
	missing, err := c.Missing(t.Context(), projects[0], harbor.AgentRights(true))
	if err != nil || len(missing) != 4 || missing[0].String() != "quota read" || missing[3].String() != "notification-policy update" {
		t.Errorf("%v, %v", missing, err)
	}
	_, err = c.EnsureWebhook(t.Context(), projects[0], harbor.Webhook{Address: "http://a/hooks/harbor"}, false)
	if err == nil || !strings.Contains(err.Error(), "lacks a right") {
		t.Errorf("%v", err)
	}
}

// TestAgentRights_Docs: the manual says what each right is for.
func TestAgentRights_Docs(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../docs/install/harbor.md")
	if err != nil {
		t.Fatal(err)
	}
	listed := map[string]bool{}
	for line := range strings.Lines(string(page)) {
		if cells := strings.Split(line, "|"); len(cells) == 4 {
			resource := ""
			for right := range strings.SplitSeq(cells[1], ", ") {
				words := strings.Fields(right)
				if len(words) == 2 {
					resource = words[0]
				}
				if len(words) > 0 {
					listed[resource+" "+words[len(words)-1]] = true
				}
			}
		}
	}
	for _, r := range harbor.AgentRights(true) {
		if !listed[r.String()] {
			t.Errorf("docs/install/harbor.md lacks the right %s", r)
		}
	}
}

// TestDeadConnection: a connection that gives no more answers is not used again.
func TestDeadConnection(t *testing.T) {
	t.Parallel()
	h := harbortest.New(harbortest.Config{})
	t.Cleanup(h.Close)
	s := redialtest.New(t, h)
	c, err := harbor.New(harbor.Config{URL: s.URL, CAFile: s.CAFile})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	s.Recovers(t, func(ctx context.Context) error { _, err := c.Projects(ctx); return err })
}

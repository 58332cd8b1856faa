package diagnose

import (
	"net/http/httptest"
	"strings"
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// TestReadiness_Quota: the quota of a Harbor project must cover the new content. Content that is mounted
// from another project counts, too.
func TestReadiness_Quota(t *testing.T) {
	quotas := func(knobs harbortest.Knobs, needs ...*adminv1.Need) []Check {
		h := harbortest.New(harbortest.Config{Knobs: knobs})
		srv := httptest.NewServer(h)
		defer srv.Close()
		defer h.Close()
		c, err := registry.New(registry.Config{Type: registry.TypeHarbor, URL: srv.URL, Username: h.Username(), Password: func() (string, error) { return h.Password(), nil }})
		if err != nil {
			t.Fatal(err)
		}
		defer c.CloseIdle()
		for _, p := range []string{"app", "prod"} {
			if err := c.EnsureRepository(t.Context(), p+"/web"); err != nil {
				t.Fatal(err)
			}
		}
		h.SetProject("prod", harbortest.Project{Quota: 1 << 20})
		d := doctorOf(&config.Config{})
		d.Registry = &local.Registry{Client: c}
		return d.checkQuotas(t.Context(), needs)
	}
	for _, c := range []struct {
		name  string
		knobs harbortest.Knobs
		need  []*adminv1.Need
		want  []string // state, words
	}{
		{"enough", harbortest.Knobs{}, []*adminv1.Need{{Repository: "prod/web", Bytes: 1 << 19}}, []string{"ok", "0 B of 1.0 MiB are used"}},
		{"two refs together", harbortest.Knobs{}, []*adminv1.Need{{Repository: "prod/web", Bytes: 1 << 19}, {Repository: "prod/api", Bytes: 1<<19 + 1}}, []string{"fail", "up to 1.0 MiB would be added"}},
		{"mounted", harbortest.Knobs{}, []*adminv1.Need{{Repository: "prod/web", Counted: 2 << 20}}, []string{"fail", "up to 2.0 MiB would be added"}},
		{"no limit", harbortest.Knobs{}, []*adminv1.Need{{Repository: "app/web", Bytes: 1 << 40}}, []string{"ok", "there is no limit"}},
		{"no project", harbortest.Knobs{}, []*adminv1.Need{{Repository: "new/web", Bytes: 1}}, []string{"unknown", "does not exist yet"}},
		{"not told", harbortest.Knobs{NoQuotaRight: true}, []*adminv1.Need{{Repository: "prod/web", Bytes: 2 << 20}}, []string{"unknown", "docs/install/harbor.md#rights-of-the-robot-account"}},
	} {
		got := quotas(c.knobs, c.need...)
		if len(got) != 1 || got[0].State != c.want[0] || !strings.Contains(got[0].Detail, c.want[1]) ||
			(got[0].State == CheckFail) != (got[0].Fix != "") {
			t.Errorf("%s: %+v", c.name, got)
		}
	}
}

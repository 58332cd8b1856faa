package rollout

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// promotions is the catalog of headquarters, in which each ref of prod/** shows the old image.
type promotions struct {
	t *testing.T
	m *catalog.Machine
}

func newPromotions(t *testing.T) *promotions {
	p := &promotions{t, catalog.New()}
	p.must(&catalogv1.Change{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e1"}}})
	p.must(&catalogv1.Change{Kind: &catalogv1.Change_SetLevel{SetLevel: &catalogv1.SetLevel{Level: catalog.FeatureLevel}}})
	p.must(&catalogv1.Change{Kind: &catalogv1.Change_SetPlan{SetPlan: &catalogv1.SetPlan{Name: "canary", File: []byte("x")}}})
	return p
}

func (p *promotions) must(c *catalogv1.Change) {
	p.t.Helper()
	if err := p.m.Apply(&catalogv1.Command{Time: timestamppb.New(time.Unix(1, 0)), Actor: "anna", Level: catalog.FeatureLevel,
		Changes: []*catalogv1.Change{c}})[0].Err; err != nil {
		p.t.Fatal(err)
	}
}

// start starts a rollout of some refs. plan is the name of its plan, and release that of its release file.
func (p *promotions) start(id, plan, release string, refs ...string) {
	p.t.Helper()
	r := &catalogv1.Rollout{Id: id, Plan: &catalogv1.Plan{Name: plan, Timezone: "UTC", Waves: []*catalogv1.Wave{{Name: "all", Groups: []string{"hq/gd"},
		MaxConcurrent: 1, OnFailure: catalog.OnFailurePause, OnOffline: catalog.OnOfflineWait}}}}
	if release != "" {
		r.Release = &catalogv1.ReleaseFile{Name: release, Version: "2.4.0", Sha256: strings.Repeat("a", 64)}
	}
	for _, text := range refs {
		ref, err := catalog.ParseRef(text)
		if err != nil {
			p.t.Fatal(err)
		}
		if _, known := p.m.Snapshot().Get(ref); !known {
			p.must(&catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
				Revision: p.m.Snapshot().Position().GetRevision() + 1, Repository: ref.Repository, Tag: ref.Tag, Target: describe(digestOld)}}})
		}
		r.Items = append(r.Items, &catalogv1.RolloutItem{Repository: ref.Repository, Tag: ref.Tag, SourceRepository: ref.Repository,
			Target: describe(digestNew)})
	}
	p.must(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: r, Supersede: true,
		Others: catalog.OthersFinish}}})
}

// TestAgain: the advice to promote a release again has all that belongs to it: the other refs and the plan, or the release file.
// It brings back nothing that another rollout has changed since.
func TestAgain(t *testing.T) {
	t.Parallel()
	const web, api = "prod/web:live@" + digestNew, "prod/api:live@" + digestNew
	many := []string{"prod/web:live"}
	for i := range maxRefsInCommand {
		many = append(many, fmt.Sprintf("prod/s%d:live", i))
	}
	both := []string{"prod/web:live", "prod/api:live"}
	for _, tc := range []struct {
		name, plan, release string
		refs                []string
		fixed               string // by a later rollout
		want                string
	}{
		{"one image", "", "", both[:1], "", "run fanoutctl promote " + web},
		{"a set", "", "", both, "", "run fanoutctl promote " + web + " " + api},
		{"a plan that is kept", "canary", "", both, "", "run fanoutctl promote " + web + " " + api + " --plan canary"},
		{"a plan in a file", "nights", "", both[:1], "", "run fanoutctl promote " + web + " --plan FILE, with the file of plan nights"},
		{"a release file", "canary", "shop", both, "", "run fanoutctl release apply -f FILE --again, with the file of shop 2.4.0"},
		{"a release file, and a hotfix since", "canary", "shop", both, both[1], "run fanoutctl promote " + web + " --plan canary"},
		{"a release file with a plan, and a hotfix since", "shop", "shop", both, both[1],
			"promote " + web + " again, with the plan and the other refs that fanoutctl rollout show r1 lists"},
		{"many images", "", "", many, "", "promote " + web + " again, with the plan and the other refs that fanoutctl rollout show r1 lists"},
	} {
		p := newPromotions(t)
		p.start("r1", tc.plan, tc.release, tc.refs...)
		if tc.fixed != "" {
			p.start("r2", "", "", tc.fixed)
		}
		raw, _ := p.m.Snapshot().Get(catalog.Ref{Repository: "prod/web", Tag: "live"})
		if got := AdviseRepromotion(p.m.Snapshot(), raw, "hq"); !got.Promotes || got.Fix.GetText() != tc.want {
			t.Errorf("%s:\n%v\n%s", tc.name, got, tc.want)
		}
		if got := AdviseRepromotion(catalog.New().Snapshot(), raw, "hq"); !got.Promotes || got.Fix.GetText() != "run fanoutctl promote "+web {
			t.Errorf("%s, forgotten: %v", tc.name, got)
		}
		shown := &catalogv1.Record{Repository: "prod/web", Tag: "live", Target: describe(digestNew), Releases: raw.GetReleases()}
		if got := AdviseRepromotion(catalog.New().Snapshot(), shown, "hq"); !got.Promotes || got.Fix.GetText() != "run fanoutctl promote prod/web:live" {
			t.Errorf("%s, headquarters shows it: %v", tc.name, got)
		}
	}
}

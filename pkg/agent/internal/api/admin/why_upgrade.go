package admin

import (
	"context"
	"fmt"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/upgraderef"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// isAboutUpgrade reports whether a question about a ref at a site of a group is one about its upgrade. Only the
// registries of headquarters have the builds, so below it, all tags of their repository are.
func isAboutUpgrade(ref catalog.Ref, group string) bool {
	if grouppath.Parent(group) == "" {
		return upgraderef.Is(ref.Repository, ref.Tag)
	}
	return ref.Repository == upgraderef.Repository
}

// whyUpgrade is whyAtLeader for a build of fanout. The answer comes from the site's report. The site itself adds the
// last version that it has taken back, with the end of its log, since that is too large for each report.
func (s *StatusHandlers) whyUpgrade(
	ctx context.Context, ref catalog.Ref, view tree.HealthView, site *treev1.SiteHealth, actor string,
) *adminv1.WhyResponse {
	resp, err := s.askForFailure(ctx, ref, view, site, actor)
	switch {
	case err != nil:
		resp = &adminv1.WhyResponse{Notes: []string{"this is its last report, since it can't be asked: " + wording.Of(err)}}
	case site.GetUpgrade().GetState() == treev1.Upgrade_STATE_TAKEN_BACK:
		resp.Notes = nil // The answer itself describes this failure.
	}
	if s.Tunnel {
		return resp
	}

	live := catalog.Ref{Repository: upgraderef.Repository, Tag: upgraderef.Tag}
	resp.Ref = live.String()
	resp.Site = site.GetSite()
	resp.AsOf = timestamppb.New(s.Env.Now())

	record, _ := s.Node.Catalog().Get(live)
	state := s.Overview.UpgradeAt(site, record)
	resp.Digest = state.GetWant()
	resp.Revision = record.GetRevision()
	resp.State = state.GetState()
	diagnose.SetAnswer(resp, sentence.Colon(site.GetSite(), causes.ReasonField(state)), state.GetTrouble())
	return resp
}

// askForFailure gets the result of ownFailure from a site in this group or below it.
func (s *StatusHandlers) askForFailure(
	ctx context.Context, ref catalog.Ref, view tree.HealthView, site *treev1.SiteHealth, actor string,
) (*adminv1.WhyResponse, error) {
	if site.GetSite() == s.Config.Site {
		return s.ownFailure(), nil
	}
	if site.GetUpgrade() == nil {
		return &adminv1.WhyResponse{}, nil
	}
	if groups := s.Diagnosis.Route(view, site.GetGroup()); len(groups) > 1 {
		return s.askBelow(ctx, groups[1].GetGroup(), ref, site.GetSite(), actor)
	}

	ctx, cancel := route.WithTierTimeout(ctx, whyTimeout)
	defer cancel()
	req := &adminv1.WhyRequest{Ref: ref.String(), Site: site.GetSite(), Here: true}
	return s.Router.Site(ctx, site.GetSite()).Why(peers.OnBehalf(ctx, actor), req)
}

// ownFailure returns an answer that has only the last version that this site has taken back.
func (s *StatusHandlers) ownFailure() *adminv1.WhyResponse {
	failure := s.LastFailure()
	if failure == nil {
		return &adminv1.WhyResponse{}
	}
	note := fmt.Sprintf("at %s, %s", overview.FormatTime(timestamppb.New(failure.At)), upgrade.Describe(failure).GetText())
	return &adminv1.WhyResponse{Notes: []string{note}, Log: failure.Log}
}

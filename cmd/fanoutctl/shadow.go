package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/harbor/rules"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func (a *app) shadowCommand() *cobra.Command {
	return parent(&cobra.Command{
		Use:   "shadow",
		Short: "Compare fanout with Harbor's replication, before it replaces that",
		Long: `Agents with "mode: shadow" in their configuration watch and compare, and change no registry. So fanout can run
beside Harbor's replication rules until you cut them over, one by one: see "fanoutctl harbor cutover".`,
		Example: `  fanoutctl shadow report --url https://harbor.example.com`,
	}, a.shadowReportCommand())
}

func (a *app) shadowReportCommand() *cobra.Command {
	var f *harborFlags
	since := days(24 * time.Hour)
	cmd := &cobra.Command{
		Use:   "report --url URL",
		Short: "Show what each rule of Harbor has not delivered, and fanout would",
		Long: `Show for each replication rule of a Harbor which images differ at its destination from headquarters, what fanout
would do about them, and which runs of the rule failed. The sites must have joined, in shadow mode. Notes say
where fanout would behave differently from the rule. The report ends with what fanout would create or delete at
headquarters, and outside of the rules, when the shadow mode ends.

The exit code is 4 if images of a rule or at headquarters differ. It is 3 if none is known to differ, and some were
not compared, such as those of a site that does not answer.`,
		Example: `  fanoutctl shadow report --url https://harbor.example.com
  fanoutctl shadow report --url https://harbor.example.com --since 7d -o json`,
		Args: noArgs, ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.talkWithHarbor(cmd, f, func(ctx context.Context, h *harbor.Client, c *client.Client) error {
				doc, err := shadowReport(ctx, c, h, time.Now().Add(-time.Duration(since)))
				if err != nil {
					return err
				}
				if err := a.print(doc); err != nil {
					return err
				}
				switch {
				case len(doc.Headquarters) > 0,
					slices.ContainsFunc(doc.Rules, func(r view.ShadowRule) bool { return len(r.Differences) > 0 }):
					return &exitError{code: exitNotEqual}
				case len(doc.Notes) > 0, slices.ContainsFunc(doc.Rules, func(r view.ShadowRule) bool { return r.Unknown }):
					return &exitError{code: exitPartial}
				}
				return nil
			})
		},
	}
	f = a.harborLogin(cmd)
	cmd.Flags().Var(&since, "since", "how far back to look for failed runs, such as 7d or 12h")
	return cmd
}

// shadowReport compares the destinations of all rules with what fanout would deliver there.
func shadowReport(ctx context.Context, c *client.Client, h *harbor.Client, since time.Time) (doc view.ShadowReport, err error) {
	r, err := readReplication(ctx, h, c)
	if err != nil {
		return doc, err
	}
	doc = view.ShadowReport{SchemaVersion: view.SchemaVersion, AsOf: r.fabric.AsOf, Rules: []view.ShadowRule{}}
	var sites []string
	for _, x := range r.rules {
		sites = append(sites, x.sites...)
	}
	slices.Sort(sites)
	sites = slices.Compact(sites)
	if err := r.describe(ctx, sites); err != nil { // of all groups at once
		return doc, err
	}
	watching := slices.DeleteFunc(r.fabric.members(), func(m view.Member) bool { return m.Mode == "" || m.RegistryType == "none" })
	for _, m := range watching {
		if !slices.Contains(sites, m.Site) {
			sites = append(sites, m.Site)
		}
	}
	pending, err := r.pendingAt(ctx, sites)
	if err != nil {
		return doc, err
	}
	for _, x := range r.rules {
		out, err := r.compare(ctx, x, pending)
		if err != nil {
			return doc, err
		}
		equal := len(out.Sites) > 0 && len(out.Differences) == 0 && !out.Partial && !out.Unknown
		if out.Failures, err = failedRuns(ctx, h, x.policy.ID, since, equal); err != nil {
			return doc, err
		}
		doc.Rules = append(doc.Rules, out)
	}
	for _, t := range r.deleted() {
		if r.isOwn(t) && r.isShadowed(t) {
			doc.Deleted = append(doc.Deleted, r.title(t))
		}
	}
	r.addOutsideRules(&doc, watching, pending)
	return doc, nil
}

// addOutsideRules adds the differences at sites in shadow mode that no rule lists.
func (r *replication) addOutsideRules(doc *view.ShadowReport, watching []view.Member, pending map[string]*adminv1.PendingResponse) {
	listed := map[view.ShadowDifference]bool{}
	for _, x := range doc.Rules {
		for _, d := range x.Differences {
			listed[d] = true
		}
	}
	for _, m := range watching {
		p := pending[m.Site]
		rest := slices.DeleteFunc(differencesOf(p), func(d view.ShadowDifference) bool { return listed[d] })
		if r.fabric.below(m.Site) {
			doc.Others = append(doc.Others, rest...)
			continue
		}
		doc.Headquarters = append(doc.Headquarters, rest...)
		if text := doubt(m); text != "" {
			doc.Notes = append(doc.Notes, text)
		}
		if p.GetRefsTotal() > uint64(len(p.GetRefs())) {
			doc.Notes = append(doc.Notes, m.Site+" has more differences than it reports")
		}
	}
}

// compare returns what the sites of a rule do not show as headquarters does, as far as the rule selects it.
func (r *replication) compare(ctx context.Context, x rule, pending map[string]*adminv1.PendingResponse) (out view.ShadowRule, err error) {
	taken := r.replaced(x)
	out = view.ShadowRule{Rule: x.policy.Name, Enabled: x.policy.Enabled, Replaced: taken, Unfinished: x.policy.ReplacedAs() != "" && !taken && !x.policy.Enabled,
		Destination: x.destination, Repositories: rules.Repositories(x.policy), Sites: append([]string{}, x.sites...),
		Differences: []view.ShadowDifference{}}
	notes, unseen, err := r.differences(ctx, x)
	if err != nil {
		return out, err
	}
	out.Notes, out.Unknown = append([]string{}, notes...), unseen
	if out.Unfinished {
		out.Notes = append(out.Notes, "nobody delivers these images: run the cutover again, or undo it")
	}
	for _, text := range []string{r.both(x), r.copiesHolds(x)} {
		if text != "" {
			out.Notes = append(out.Notes, text)
		}
	}
	for _, site := range x.sites {
		for _, d := range differencesOf(pending[site]) {
			if ref, err := catalog.ParseRef(d.Ref); err == nil && x.Repository(ref.Repository) && x.Tag(ref.Tag) {
				out.Differences = append(out.Differences, d)
			}
		}
		out.Partial = out.Partial || pending[site].GetRefsTotal() > uint64(len(pending[site].GetRefs()))
	}
	if !x.ByLabel() || len(out.Differences) == 0 {
		return out, nil
	}
	if x.policy.Pulls() {
		out.Notes = append(out.Notes, "labels were not compared, since they are in another Harbor")
		return out, nil
	}
	unknown := 0
	if out.Differences, unknown, err = r.withLabels(ctx, x, out.Differences); unknown > 0 {
		out.Notes = append(out.Notes, fmt.Sprintf("this Harbor does not have %d of the images below, so their labels were not compared", unknown))
	}
	return out, err
}

// both says why Harbor and fanout both deliver images of a rule, so that tags may go back to older images; "": they don't.
func (r *replication) both(x rule) string {
	if !x.policy.Enabled {
		return ""
	}
	if r.replaced(x) {
		return "the rule is enabled again, so Harbor and fanout both deliver, and tags may go back to older images: run the cutover again, or undo it"
	}
	if live := r.fabric.live(x.sites); len(live) > 0 {
		return fmt.Sprintf(`Harbor and fanout both deliver, and tags may go back to older images, since these sites are not in shadow mode: %s. `+
			`Set "mode: shadow" there and restart the agents, or replace the rule`, some(live))
	}
	others := namesOf(r.overlapping(x, r.replaced))
	for _, t := range r.delivering(x) {
		if name := r.title(t); !slices.Contains(others, name) {
			others = append(others, name)
		}
	}
	if len(others) > 0 {
		return fmt.Sprintf("Harbor and fanout both deliver some images, and their tags may go back to older ones, since fanout has replaced %s: replace this rule, too",
			some(others))
	}
	return ""
}

// copiesHolds says that a rule also copies the tags by which fanout keeps content in the registry that sends; "": it does
// not. Agents remove the copies where fanout delivers.
func (r *replication) copiesHolds(x rule) string {
	const tag = registry.HoldPrefix + "0123456789ab"
	holds := func(m view.Member) bool {
		return slices.Contains(x.from, m.Site) && (m.Mode == "" || m.TakenOver != "")
	}
	if !x.policy.Enabled || !x.Tag(tag) || !slices.ContainsFunc(r.fabric.members(), holds) {
		return ""
	}
	return fmt.Sprintf("the rule also copies the tags %s*, by which fanout keeps deleted images for some days. If the rule is to stay, let its tag filter exclude them",
		registry.HoldPrefix)
}

// withLabels returns the differences that are left if a rule selects images by their labels. unknown is the number of
// those without an image in this Harbor.
func (r *replication) withLabels(ctx context.Context, x rule, all []view.ShadowDifference) (left []view.ShadowDifference, unknown int, err error) {
	selected, missing := make([]bool, len(all)), make([]bool, len(all))
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(compareAtOnce)
	for i, d := range all {
		g.Go(func() error {
			ref, err := catalog.ParseRef(d.Ref)
			if err != nil {
				return err
			}
			labels, err := r.harbor.Labels(ctx, x.Source(ref.Repository), cmp.Or(d.Want, d.Digest, ref.Tag))
			if missing[i] = harbor.IsNotFound(err); missing[i] {
				err = nil
			}
			selected[i] = missing[i] || x.Labels(labels)
			return err
		})
	}
	err = g.Wait()
	left = []view.ShadowDifference{}
	for i, d := range all {
		if selected[i] {
			left = append(left, d)
		}
		if missing[i] {
			unknown++
		}
	}
	return left, unknown, err
}

// failedRuns returns the failed runs of a rule. equal means that nothing is missing at its destination now.
func failedRuns(ctx context.Context, h *harbor.Client, policy int64, since time.Time, equal bool) ([]view.FailedRun, error) {
	runs := []view.FailedRun{}
	for e, err := range h.Executions(ctx, policy) {
		if err != nil {
			return nil, err
		}
		if e.Started.Before(since) {
			break
		}
		switch {
		case e.Status == "Failed":
			runs = append(runs, view.FailedRun{Started: e.Started, Tasks: e.Total, Failed: e.Failed, Message: e.Message, Repaired: equal})
		case e.Status == "Succeed" && e.Trigger != harbor.TriggerEvent: // it sent all that was missing, and not one push
			equal = true
		}
	}
	return runs, nil
}

// pendingAt returns for each site what it does not show as the catalog says.
func (r *replication) pendingAt(ctx context.Context, sites []string) (map[string]*adminv1.PendingResponse, error) {
	all := make([]*adminv1.PendingResponse, len(sites))
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(compareAtOnce)
	for i, site := range sites {
		g.Go(func() error {
			arrived := uint64(0)
			return client.Each(ctx, client.Silence, r.agents.Pending, &adminv1.PendingRequest{Site: site, All: true}, func(p *adminv1.PendingResponse) error {
				listed := len(p.GetRefs())
				r.lookNow(ctx, p)
				arrived += uint64(listed - len(p.GetRefs()))
				p.Refs, p.RefsTotal = append(all[i].GetRefs(), p.GetRefs()...), p.GetRefsTotal()-min(arrived, p.GetRefsTotal())
				all[i] = p
				return nil
			})
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	out := map[string]*adminv1.PendingResponse{}
	for i, site := range sites {
		out[site] = all[i]
	}
	return out, nil
}

// lookNow asks a site what its registry shows now, and removes the images that have arrived. The site reports that later,
// since nothing tells it when a replication has ended. If it can't be asked, its report counts.
func (r *replication) lookNow(ctx context.Context, p *adminv1.PendingResponse) {
	const most = 1000 // refs in a request
	req := &adminv1.ReceiptsRequest{Site: p.GetSite(), Nonce: []byte(rand.Text())}
	for _, x := range p.GetRefs()[:min(len(p.GetRefs()), most)] {
		if at := x.GetAt(); at.GetDigest() != at.GetWant() || at.GetDigest() == "" { // of very many, it is not reported
			req.Refs = append(req.Refs, x.GetRef())
		}
	}
	if len(req.GetRefs()) == 0 {
		return
	}
	answer, err := client.Call(ctx, r.agents.Receipts, req)
	if err != nil {
		return
	}
	shown := map[string]string{}
	for _, x := range answer.GetReceipts() {
		if x.GetAsked() {
			shown[x.GetRef()] = x.GetShown()
		}
	}
	p.Refs = slices.DeleteFunc(p.GetRefs(), func(x *adminv1.PendingAtSite) bool {
		now, asked := shown[x.GetRef()]
		if asked && x.GetAt() != nil {
			x.At.Digest = now
		}
		return asked && now == x.GetAt().GetWant()
	})
}

// differencesOf returns the images that a site does not show as the catalog says.
func differencesOf(p *adminv1.PendingResponse) (out []view.ShadowDifference) {
	for _, r := range p.GetRefs() {
		out = append(out, view.ShadowDifference{Ref: r.GetRef(), Site: p.GetSite(), Digest: r.GetAt().GetDigest(), Want: r.GetAt().GetWant(),
			Reason: r.GetAt().GetReason()})
	}
	return out
}

package view

import (
	"cmp"
	"strings"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/rules/problem"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// factsOf returns what the rules for problems need of some documents.
func factsOf(t Tree, rollouts Rollouts, conflicts Conflicts, deletions Deletions) problem.Facts {
	f := problem.Facts{Now: t.AsOf, NoRoot: t.NoRoot, CutOff: (*problem.CutOff)(t.CutOff), AccessOpenSince: t.AccessOpenSince}
	for _, at := range t.arrange() {
		g := at.group.facts()
		g.Top = at.depth == 0
		f.Groups = append(f.Groups, g)
	}
	for _, r := range rollouts.Rollouts {
		f.Rollouts = append(f.Rollouts, r.facts())
	}
	for _, c := range conflicts.Conflicts {
		f.Conflicts = append(f.Conflicts, problem.Ref{Name: c.Ref, Since: c.NotedAt})
	}
	for _, d := range deletions.Deletions {
		if d.State == "held" {
			f.HeldDeletions = append(f.HeldDeletions, problem.Ref{Name: d.Ref, Since: d.NotedAt})
		}
	}
	return f
}

func (r RolloutSummary) facts() problem.Rollout {
	f := problem.Rollout{
		ID: r.ID, Title: r.title(), Wave: r.place(), Phase: r.Phase, Reason: r.Reason, Since: cmp.Or(r.Since, r.Started),
		Ended: r.Ended != nil, Paused: r.Phase == catalog.RolloutPaused, LeftBehind: r.LeftBehind,
		AwaitsApproval: r.Phase == catalog.RolloutAwaitingApproval, AwaitsCanary: len(r.Awaited) > 0,
		StillRunning: r.StillRunning, MayStillRun: r.MayStillRun, UnknownHealth: r.unknownHealth,
	}
	for _, x := range r.Refs {
		repository, _, _ := strings.Cut(x.Ref, ":")
		f.Repositories = append(f.Repositories, repository)
	}
	return f
}

func (g Group) facts() problem.Group {
	f := problem.Group{
		Path: g.Group, Parent: g.Parent, Answers: g.Answers, State: states.Site(g.State), LagSeconds: g.LagSeconds,
		Reason: g.Sentences.Reason.Message(g.Reason), LastContact: g.LastContact, DetachedSince: g.DetachedSince,
		OpenProjects: g.OpenProjects, NoFallback: g.NoFallback,
		IgnoredLogins: g.IgnoredLogins, UnlistedProjects: g.UnlistedProjects, MissedImages: g.MissedImages, OnDemand: g.OnDemand,
	}
	for _, m := range g.Members {
		f.Sites = append(f.Sites, m.facts())
	}
	for _, p := range g.MixedProjects {
		f.MixedProjects = append(f.MixedProjects, problem.MixedProject(p))
	}
	for _, r := range g.Robots {
		f.Robots = append(f.Robots, problem.Robot(r))
	}
	for _, lost := range g.LostTags {
		f.LostTags = append(f.LostTags, problem.LostTags(lost))
	}
	return f
}

func (m Member) facts() problem.Site {
	f := problem.Site{
		Name: m.Site, State: states.Site(m.State), LagSeconds: m.LagSeconds,
		Reason: problem.Reason{Cause: cmp.Or(m.ExactCause, m.Cause), Since: cmp.Or(m.CauseSince, m.Since),
			Summary: m.Sentences.Reason.Message(m.Reason), Fix: m.Sentences.Mend.Message(m.Mend)},
		ChangesTags: m.changesTags, Embedded: m.RegistryType == "embedded", FaultySettings: m.Faults != "",
		RegistryOpen: m.RegistryOpen, RegistryOpenSince: m.RegistryOpenSince,
		ExistingImages: m.ExistingImages > 0, ExistingSince: m.ExistingSince,
		Disk: (*problem.Disk)(m.Disk), RegistryDisk: (*problem.Disk)(m.RegistryDisk),
		Certificate: problem.Expiry(m.Expiries.Fabric), CertificateRenews: m.CertificateRenews,
		HTTPCertificate: problem.Expiry(m.Expiries.HTTP), RegistryCertificate: problem.Expiry(m.Expiries.Registry),
		Account: problem.Expiry(m.Expiries.Account), Authority: problem.Expiry(m.Expiries.Authority),
		SigningKey: problem.Expiry(m.Expiries.SigningKey), Safekeeping: problem.Safekeeping(m.Safekeeping),
	}
	if m.CertificateExpires != nil { // older agents report only this
		f.Certificate.NotAfter = *m.CertificateExpires
	}
	if m.OtherCauses != nil {
		for _, c := range *m.OtherCauses {
			f.Others = append(f.Others, problem.Reason{Cause: c.Cause, Since: c.Since,
				Summary: c.Sentences.Summary.Message(c.Summary), Fix: c.Sentences.Fix.Message(c.Fix)})
		}
	}
	return f
}

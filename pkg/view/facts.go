package view

import (
	"cmp"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
)

// The list of problems is derived from the agent's protobuf responses, by package problem, which calls that
// input "facts". But a document may have been read from a file, and then there is no response. So the
// functions in this file convert documents back to protobuf messages. They set only the fields that package
// problem needs.
//
// Some fields have released names that differ from the usual terms. A Trouble is a condition that a site or
// group reports about itself, Mend says how to fix it, and NoRoot is why a group has no leader. A Sentence is
// a text in a form that can be translated.

// factsOf converts documents to the input of problem.List.
func factsOf(tree Tree, rollouts Rollouts, conflicts Conflicts, deletions Deletions) problem.Facts {
	facts := problem.Facts{
		Tree: &adminv1.TreeResponse{
			AsOf:            timestampOrNil(tree.AsOf),
			NoRoot:          tree.NoRoot,
			AccessOpenSince: timestampOrNil(tree.AccessOpenSince),
		},
	}
	if c := tree.CutOff; c != nil {
		facts.Tree.CutOff = &treev1.CutOff{Group: c.Group, Since: timestampOrNil(c.Since)}
	}
	// arrange returns the groups in the order in which the tree displays them.
	for _, at := range tree.arrange() {
		facts.Tree.Groups = append(facts.Tree.Groups, at.group.facts())
	}

	for _, r := range rollouts.Rollouts {
		facts.Rollouts = append(facts.Rollouts, r.facts())
	}
	for _, c := range conflicts.Conflicts {
		facts.Conflicts = append(facts.Conflicts, problem.Ref{Name: c.Ref, Since: c.NotedAt})
	}
	for _, d := range deletions.Deletions {
		if d.State == "held" {
			facts.HeldDeletions = append(facts.HeldDeletions, problem.Ref{Name: d.Ref, Since: d.NotedAt})
		}
	}

	return facts
}

// facts converts the rollout to the form that package problem reads.
func (r RolloutSummary) facts() problem.Rollout {
	facts := problem.Rollout{
		ID:            r.ID,
		Title:         r.title(),
		Wave:          r.waveText(),
		Phase:         r.Phase,
		Reason:        r.Sentences.Reason.Message(r.Reason),
		Since:         cmp.Or(r.Since, r.Started),
		Ended:         r.Ended != nil,
		Awaited:       r.Awaited,
		LeftBehind:    r.LeftBehind,
		StillRunning:  r.StillRunning,
		MayStillRun:   r.MayStillRun,
		UnknownHealth: r.unknownHealth,
		Failed:        r.failedGroups,
		KeptBy:        r.KeptBy,
		KeptFix:       r.KeptFix,
		WithoutTag:    r.WithoutTag,
	}

	for _, x := range r.Refs {
		repository, _, _ := strings.Cut(x.Ref, ":")
		facts.Repositories = append(facts.Repositories, repository)
	}
	return facts
}

// facts converts the group and its members back to a message.
func (g Group) facts() *adminv1.TreeGroup {
	facts := &adminv1.TreeGroup{
		Group:             g.Group,
		Parent:            g.Parent,
		Answers:           g.Answers,
		State:             g.State,
		LagSeconds:        g.LagSeconds,
		Reason:            g.Reason,
		LastContact:       timestampOrNil(g.LastContact),
		DetachedSince:     timestampOrNil(g.DetachedSince),
		Troubles:          conditionsOf(g.Causes),
		OpenProjects:      g.OpenProjects,
		NoFallback:        g.NoFallback,
		MayBeOfflineUntil: timestampOrNil(g.MayBeOfflineUntil),
		IgnoredLogins:     g.IgnoredLogins,
		UnlistedProjects:  g.UnlistedProjects,
		MissedImages:      g.MissedImages,
		OnDemand:          g.OnDemand,
	}

	for _, m := range g.Members {
		site := m.facts()
		// The document lists the robots of all sites under the group, but the message has them under each member.
		for _, r := range g.Robots {
			if r.Site == m.Site {
				site.Robots = append(site.Robots, &treev1.RobotDifference{
					Account: r.Account,
					State:   string(r.State),
					Project: r.Project,
					ByHand:  r.ByHand,
				})
			}
		}
		facts.Members = append(facts.Members, site)
	}

	for _, p := range g.MixedProjects {
		facts.MixedProjects = append(facts.MixedProjects, &adminv1.MixedProject{
			Project:   p.Project,
			PrivateAt: p.PrivateAt,
			PublicAt:  p.PublicAt,
		})
	}
	for _, s := range g.MixedSettings {
		facts.MixedSettings = append(facts.MixedSettings, &adminv1.MixedSetting{
			Kind:      s.Kind,
			Name:      s.Name,
			PresentAt: s.PresentAt,
			MissingAt: s.MissingAt,
		})
	}
	for _, x := range g.LostTags {
		facts.LostTags = append(facts.LostTags, &adminv1.LostTags{
			Site:   x.Site,
			Count:  x.Count,
			KeptAt: x.KeptAt,
			Since:  timestampOrNil(x.Since),
		})
	}

	return facts
}

// facts converts the member back to a message.
func (m Member) facts() *adminv1.TreeMember {
	facts := &adminv1.TreeMember{
		Site:           m.Site,
		State:          m.State,
		Since:          timestampOrNil(m.Since),
		LagSeconds:     m.LagSeconds,
		Reason:         m.Reason,
		ReasonSentence: m.Sentences.Reason.Message(m.Reason),
		Trouble: &treev1.Trouble{
			Cause:        m.Cause,
			ExactCause:   m.ExactCause,
			Since:        timestampOrNil(m.CauseSince),
			Mend:         m.Mend,
			MendSentence: m.Sentences.Mend.Message(m.Mend),
		},
		OtherTroubles:      conditionsOf(m.OtherCauses),
		RegistryType:       m.RegistryType,
		Standby:            m.Standby,
		Faults:             nonEmpty(m.Faults),
		RegistryOpen:       m.RegistryOpen,
		RegistryOpenSince:  timestampOrNil(m.RegistryOpenSince),
		ExistingImages:     m.ExistingImages,
		ExistingSince:      timestampOrNil(m.ExistingSince),
		Disk:               m.Disk.facts(),
		RegistryDisk:       m.RegistryDisk.facts(),
		CertificateExpires: timestampOrNil(m.CertificateExpires),
		CertificateRenews:  m.CertificateRenews,
	}

	for kind, e := range m.Expiries.byKind() {
		facts.Expiries = append(facts.Expiries, &treev1.Expiry{
			Kind:            string(kind),
			NotAfter:        timestampOrNil(&e.NotAfter),
			LifetimeSeconds: e.LifetimeSeconds,
		})
	}
	if s := m.Safekeeping; s.Reported {
		facts.Safekeeping = &treev1.Safekeeping{LastBackup: timestampOrNil(&s.LastBackup), HasRootKey: s.HasRootKey}
		if s.Checksums != nil {
			facts.Safekeeping.Checksums = *s.Checksums
		}
	}

	facts.Shadow = m.shadowFacts()
	return facts
}

// shadowFacts describes what a member in shadow mode has taken over from the replication rules of Harbor. It
// returns nil for any other member.
func (m Member) shadowFacts() *treev1.Shadow {
	if m.TakenOverRepositories != nil {
		return &treev1.Shadow{Repositories: *m.TakenOverRepositories}
	}
	// An older agent reports only the rules, and not their repositories.
	if isInShadowMode := m.Mode != ""; isInShadowMode {
		return &treev1.Shadow{TakenOver: nonEmpty(m.TakenOver)}
	}
	return nil
}

// conditionsOf converts the conditions of a site or a group back to messages. causes can be nil.
func conditionsOf(causes *[]OtherCause) (all []*treev1.Trouble) {
	if causes == nil {
		return nil
	}

	for _, c := range *causes {
		all = append(all, &treev1.Trouble{
			Cause:           c.Cause,
			Since:           timestampOrNil(c.Since),
			Summary:         c.Summary,
			Mend:            c.Fix,
			SummarySentence: c.Sentences.Summary.Message(c.Summary),
			MendSentence:    c.Sentences.Fix.Message(c.Fix),
		})
	}
	return all
}

// facts converts the disk back to a message. It returns nil if d is nil.
func (d *Disk) facts() *treev1.Disk {
	if d == nil {
		return nil
	}
	return &treev1.Disk{Free: d.Free, Total: d.Total, LowSince: timestampOrNil(&d.LowSince)}
}

// timestampOrNil converts a time to a timestamp. It returns nil if t is nil or zero.
func timestampOrNil(t *time.Time) *timestamppb.Timestamp {
	if t == nil || t.IsZero() {
		return nil
	}
	return timestamppb.New(*t)
}

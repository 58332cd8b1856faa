package view

import (
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// mixedProject is private in one Harbor of headquarters, and public in another.
type mixedProject struct {
	Project   string   `json:"project"`
	PrivateAt []string `json:"privateAt"`
	PublicAt  []string `json:"publicAt"`
}

func mixedProjectsOf(g *adminv1.TreeGroup) (all []mixedProject) {
	for _, p := range g.GetMixedProjects() {
		all = append(all, mixedProject{Project: p.GetProject(), PrivateAt: p.GetPrivateAt(), PublicAt: p.GetPublicAt()})
	}
	return all
}

// mixedSetting is a robot, or the rules of a project, in which the Harbors of headquarters differ.
type mixedSetting struct {
	Kind      string   `json:"kind"`
	Name      string   `json:"name"`
	PresentAt []string `json:"presentAt"`
	MissingAt []string `json:"missingAt,omitempty"`
}

func mixedSettingsOf(g *adminv1.TreeGroup) (all []mixedSetting) {
	for _, s := range g.GetMixedSettings() {
		all = append(all, mixedSetting{
			Kind:      s.GetKind(),
			Name:      s.GetName(),
			PresentAt: s.GetPresentAt(),
			MissingAt: s.GetMissingAt(),
		})
	}
	return all
}

// lostTags counts the recent tags that have disappeared from one registry of headquarters, and that others still have.
type lostTags struct {
	Site   string     `json:"site"`
	Count  uint32     `json:"count"`
	KeptAt []string   `json:"keptAt"`
	Since  *time.Time `json:"since,omitempty"`
}

func lostTagsOf(g *adminv1.TreeGroup) (all []lostTags) {
	for _, x := range g.GetLostTags() {
		all = append(all, lostTags{
			Site:   x.GetSite(),
			Count:  x.GetCount(),
			KeptAt: x.GetKeptAt(),
			Since:  timeOrNil(x.GetSince()),
		})
	}
	return all
}

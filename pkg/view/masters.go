package view

import (
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Headquarters can have several separate registries that all take pushes, called masters. The types in this
// file describe differences between them.

// mixedProject is a project that is private in one Harbor of headquarters, and public in another. PrivateAt and
// PublicAt list sites.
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

// mixedSetting is a robot account, or the rules of a project, in which the Harbors of headquarters differ.
type mixedSetting struct {
	Kind string `json:"kind"`
	Name string `json:"name"`
	// PresentAt are the sites that have the setting, and MissingAt are the sites that lack it. If no site
	// lacks it, its content differs.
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

// lostTags counts the recent tags that have disappeared from the registry of one site of headquarters, and
// that other registries there still have.
type lostTags struct {
	Site  string `json:"site"`
	Count uint32 `json:"count"`
	// KeptAt are the sites that still have some of the tags.
	KeptAt []string `json:"keptAt"`
	// Since is when the first tag was found missing.
	Since *time.Time `json:"since,omitempty"`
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

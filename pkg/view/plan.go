package view

import (
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Plans is the document of `plan`.
type Plans struct {
	SchemaVersion int    `json:"schemaVersion"`
	Plans         []Plan `json:"plans"`
}

// Plan is a rollout plan that is stored at headquarters. A plan divides the groups into waves.
type Plan struct {
	Name string `json:"name"`
	// By is the user who stored the plan, and At is when that happened.
	By string     `json:"by"`
	At *time.Time `json:"at,omitempty"`
	// File is the content of the plan file, in YAML.
	File string `json:"file"`
}

// PlansOf converts a list of stored plans to its document.
func PlansOf(list []*catalogv1.StoredPlan) Plans {
	doc := Plans{SchemaVersion: SchemaVersion, Plans: []Plan{}}
	for _, p := range list {
		doc.Plans = append(doc.Plans, Plan{
			Name: p.GetName(),
			By:   p.GetBy(),
			At:   timeOrNil(p.GetAt()),
			File: string(p.GetFile()),
		})
	}
	return doc
}

// Text lists the plans.
func (d Plans) Text(style Style) string {
	if len(d.Plans) == 0 {
		return "Headquarters keeps no plans.\n"
	}

	rows := make([][]cell, 0, len(d.Plans))
	for _, p := range d.Plans {
		rows = append(rows, []cell{plain(p.Name), plain(timeText(p.At)), plain(p.By)})
	}
	return table(style, []string{"PLAN", "STORED", "BY"}, rows)
}

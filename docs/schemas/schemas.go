// Package schemas holds the JSON Schemas of the files that people write, for editors and for fanoutctl to print. They say less than the parser in pkg/plan, which also
// compares one part of a file with another; its tests hold the two together.
package schemas

import (
	_ "embed" // the schemas
	"strings"
)

// Plan is the schema of a plan.
//
//go:embed plan.schema.json
var Plan string

// Access is the schema of who may do what.
//
//go:embed access.schema.json
var Access string

// Policy is the schema of one policy, of which a file may hold several.
//
//go:embed policy.schema.json
var Policy string

// Budget is the schema of one budget, of which a file may hold several.
//
//go:embed budget.schema.json
var Budget string

//go:embed release.schema.json
var release string

// Release is the schema of a release. It includes that of plans, so that one file is enough for an editor.
var Release = strings.Replace(release, `"$defs": {}`, `"$defs": {"plan": `+strings.TrimSpace(Plan)+`}`, 1)

package view

import (
	"fmt"
	"strconv"
	"strings"
)

// ImportedRules is the document of `harbor import-rules`, which converts Harbor's replication rules to one
// configuration file for each site.
type ImportedRules struct {
	SchemaVersion int            `json:"schemaVersion"`
	Files         []ImportedFile `json:"files"`
}

// ImportedFile describes the file that was written for one site.
type ImportedFile struct {
	File     string `json:"file"`
	Site     string `json:"site"`
	Group    string `json:"group"`
	Registry string `json:"registry"`
	// Rules are the names of the replication rules that the file replaces.
	Rules []string `json:"rules"`
	// Notes describe where fanout behaves differently from these rules.
	Notes []string `json:"notes"`
}

// Text lists the files and the next steps.
func (d ImportedRules) Text(style Style) string {
	var rows [][]cell
	notes := 0
	for _, f := range d.Files {
		rows = append(rows, []cell{
			plain(f.File),
			plain(f.Site),
			plain(f.Group),
			plain(f.Registry),
			number(strconv.Itoa(len(f.Rules))),
			number(strconv.Itoa(len(f.Notes))),
		})
		notes += len(f.Notes)
	}

	text := table(style, []string{"FILE", "SITE", "GROUP", "REGISTRY", "RULES", "NOTES"}, rows)
	text += "\nEach file begins with how to use it"
	if notes > 0 {
		text += fmt.Sprintf(", and with notes about what fanout does differently: %d in all", notes)
	}
	text += ". Copy it to the machine of its site.\n"

	// If there is a file for headquarters, it is the first one. Only the path of headquarters has no slash.
	if len(d.Files) > 0 && !strings.Contains(d.Files[0].Group, "/") {
		text += "Begin with headquarters. If it has no agent yet, run there:\n\n" +
			"  fanoutctl init --site " + d.Files[0].Site + " --settings " + d.Files[0].File + "\n"
	}
	return text
}

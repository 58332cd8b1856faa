package view

import (
	"strings"
	"testing"
)

// TestFirstSite_Notifications: where the registry does not notify the agent of pushes yet, the text names the command that
// publishes one at once.
func TestFirstSite_Notifications(t *testing.T) {
	for kind, want := range map[string]string{
		"embedded": "",
		"oci":      "(docs/install/registries.md), a push may be found only after some minutes.\nTo publish an image at once, run:\n\n  fanoutctl publish team/app:1\n",
		"harbor":   "(\"fanoutctl harbor setup\"), a push may be found only after some minutes.\nTo publish an image at once, run:\n\n  fanoutctl publish team/app:1\n",
	} {
		text := FirstSite{Site: "hq-a", Group: "hq", Registry: "http://127.0.0.1:5000", RegistryType: kind, Image: "team/app:1"}.Text(Style{})
		if !strings.Contains(text, want) || strings.Contains(text, "fanoutctl publish") != (want != "") {
			t.Errorf("%s:\n%s", kind, text)
		}
	}
}

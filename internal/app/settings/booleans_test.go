package settings_test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/app/settings"
	"github.com/fanout-io/fanout/pkg/config"
)

// TestBooleans: the settings and the configuration accept the same spellings. A label keeps its text.
func TestBooleans(t *testing.T) {
	const budget = "apiVersion: fanout/v1\nkind: Budget\nmetadata: {name: b}\n" +
		"spec: {groups: [hq/*], link: [{rate: 2Mbps}], urgentExceeds: %s}\n"
	const site = "site: hq-a\ngroup: hq\ndataDir: /data\nregistry: {type: embedded, listen: 127.0.0.1:5000}\n" +
		"raft: {listen: 127.0.0.1:7401}\nfabric: {listen: 127.0.0.1:7400, siblings: %[1]s}\nlabels: {a: %[1]s}\n"
	for _, tt := range []struct {
		spellings   string
		valid, want bool
	}{
		{`true True TRUE yes On y "true" 'True' "yes"`, true, true},
		{`false False FALSE no Off n "false" 'False' "no"`, true, false},
		{`1 0 maybe tRUE ""`, false, false},
	} {
		for spelling := range strings.FieldsSeq(tt.spellings) {
			var r settings.Reader
			budgetErr := r.Add("f", fmt.Appendf(nil, budget, spelling))
			cfg, siteErr := config.Parse("f", fmt.Appendf(nil, site, spelling), os.LookupEnv)
			if (budgetErr == nil) != tt.valid || (siteErr == nil) != tt.valid {
				t.Fatalf("%s: got the errors %v and %v", spelling, budgetErr, siteErr)
			}
			if !tt.valid {
				continue
			}
			if urgent := r.Budgets[0].GetUrgentExceeds(); urgent != tt.want || cfg.Fabric.Siblings != tt.want {
				t.Errorf("%s: got %v and %v", spelling, urgent, cfg.Fabric.Siblings)
			}
			if label := cfg.Labels["a"]; label != strings.Trim(spelling, `"'`) {
				t.Errorf("%s: the label is %q", spelling, label)
			}
		}
	}
}

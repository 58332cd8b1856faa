package config_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/config"
)

func readable(string) error { return nil }

// TestFaults checks that Check refuses a fault, and that Parse accepts it and widens nothing.
func TestFaults(t *testing.T) {
	city := strings.NewReplacer("labels: {tier: province}\n", "", "limits: {download: 200Mbps, spool: 2GiB}\n", "").Replace(province)
	subscribe := func(c *config.Config) any { return []any{c.Subscribe.Repositories, c.Subscribe.Exclude} }
	download := func(c *config.Config) any { return c.Limits.Download }
	keep := func(c *config.Config) any { return c.Subscribe.Keep }
	labels := func(c *config.Config) any { return c.Labels }
	for _, tt := range []struct {
		text, fault string
		get         func(*config.Config) any
		runs        string
	}{
		{city + "subscribe: {repositories: [App/**]}", ":12: subscribe.repositories: no repository can match", subscribe, "[[App/**] []]"},
		{city + "subscribe:\n  exclude:\n  - a/**\n  - b/**，c/**", ":15: subscribe.exclude: no repository", subscribe, "[[**] [a/** b/** c/**]]"},
		{city + "subscribe: {repositories: ['**', '!b/**']}", "list it in subscribe.exclude", subscribe, "[[** !b/**] [b/**]]"},
		{city + "subscribe:\n  exclude:\n  - #b/**", "an entry without a value", subscribe, "[[**] []]"},
		{embedded + "publish: {exclude: [/dev/**]}", "begins with '/'", func(c *config.Config) any { return c.Publish.Exclude }, "[dev/**]"},
		{city + "limits: {download: 8MBps}", "write 64Mbps if you mean bytes, or 8Mbps", download, "8000000"},
		{city + "limits: {upload: &r 500KBPS, download: *r}", "limits.download: \"500KBPS\"", download, "500000"},
		{city + "limits: {<<: {download: 1GBps}}", "capital B", download, "1000000000"},
		{city + "limits:\n  download:", "nothing is limited", download, "0"},
		{city + "subscribe: {keep: 010}", "010 is read as 8", keep, "8"},
		{city + "subscribe: {keep: 0.5}", "0.5 is read as 0", keep, "0"},
		{city + "subscribe: {keep: 1.000}", "1.000 is read as 1", keep, "1"},
		{city + "subscribe: {keep: 4294967297}", "too large", keep, "4294967297"},
		{embedded + "publish: {copies: 0x10}", "is read as 16", func(c *config.Config) any { return c.Publish.Copies }, "16"},
		{city + "labels: {tier:province}", "{tier: province}", labels, "map[tier:province:]"},
		{city + "labels: {tier=province}", "{tier: province}", labels, "map[tier=province:]"},
		{city + "labels: {tier: }", "has no value", labels, "map[tier:]"},
		{city + "labels: {tier: “city”}", `\u201c`, labels, "map[tier:“city”]"},
		{city + "labels: {tier: city，zone：south}", "between labels", labels, "map[tier:city，zone：south]"},
		{embedded + "rollouts:\n  checks:", "no address", func(c *config.Config) any { return c.Rollouts.Checks != nil }, "true"},
		{embedded + "http: {hosts: ['a.example,b.example']}", "not one host name", labels, "map[]"},
		{city + "limits: {download: 8mbps, upload: unlimited}\nlabels: {canary: '', 省: 广东, n: 010}\nsubscribe: {keep: 10, exclude: }", "", keep, "10"},
	} {
		c, err := config.Parse("f.yaml", []byte(tt.text), none)
		if err != nil {
			t.Errorf("%s\nan agent does not start: %v", tt.text, err)
			continue
		}
		if got := fmt.Sprint(tt.get(c)); got != tt.runs {
			t.Errorf("%s\nruns with %s; want %s", tt.text, got, tt.runs)
		}
		_, err = config.Check("f.yaml", []byte(tt.text), none, readable)
		faults := strings.Join(c.Faults, "\n")
		if (err == nil) != (tt.fault == "") || !strings.Contains(faults, tt.fault) || err != nil && err.Error() != faults {
			t.Errorf("%s\nhas the faults %q, and Check says %v; want %q", tt.text, faults, err, tt.fault)
		}
	}
	if r, err := config.ParseRate("8MBps"); err == nil {
		t.Errorf("8MBps is %d bits per second", r)
	}
}

// TestParse_Bounds checks that a small file can't cause much work or a long error.
func TestParse_Bounds(t *testing.T) {
	var keys, bomb strings.Builder
	for i := range 50_000 {
		fmt.Fprintf(&keys, "k%d: 1\n", i)
	}
	bomb.WriteString("a0: &a0 [x, x, x, x]\n")
	for i := range 80 {
		fmt.Fprintf(&bomb, "a%d: &a%[1]d [*a%d, *a%[2]d]\n", i+1, i)
	}
	value := strings.Repeat("x", 100_000)
	long := func(string) (string, bool) { return value, true }
	for want, text := range map[string]string{
		`f.yaml:2: mapping key "site" already defined at line 1`: strings.Repeat("site: gd\n", 1000),
		"more than 4096 keys":                 keys.String(),
		"aliases expand":                      bomb.String(),
		"environment variables make the file": "site: " + strings.Repeat("${A}", 100_000),
		"more errors are not shown":           embedded + "http: {hosts: [" + strings.Repeat("a/b, ", 20_000) + "]}",
		"f.yaml: more errors":                 embedded + "publish: {exclude: [" + strings.Repeat("[], ", 20_000) + "]}",
	} {
		_, err := config.Parse("f.yaml", []byte(text), long)
		if got := fmt.Sprint(err); !strings.Contains(got, want) || len(got) > 20_000 {
			t.Errorf("%d bytes of errors: %.300s; want %q", len(got), got, want)
		}
	}
}

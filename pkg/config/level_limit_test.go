package config_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/config"
)

func TestMaxFeatureLevel(t *testing.T) {
	const file = `site: a
group: hq
dataDir: /data
raft: {listen: "127.0.0.1:7401", maxFeatureLevel: %s}
fabric: {listen: "127.0.0.1:7400"}
registry: {type: embedded, listen: "127.0.0.1:5000"}
`
	noVariables := func(string) (string, bool) { return "", false }
	for value, isValid := range map[string]bool{
		"0": true, "11": true, "99": true,
		"10": false, "-1": false, "4294967296": false, "latest": false,
	} {
		_, err := config.Parse("fanoutd.yaml", fmt.Appendf(nil, file, value), noVariables)
		namesKey := err != nil && strings.Contains(err.Error(), "raft.maxFeatureLevel")
		if isValid && err != nil || !isValid && !namesKey {
			t.Errorf("%s: %v", value, err)
		}
	}
}

package archtest_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
)

// agentParts is the folder with the parts of the agent.
const agentParts = "pkg/agent/internal"

// layers orders the folders of the module, from the lowest. A package may import the layers before its own.
// Two entries of one layer do not import each other. A package belongs to the longest entry that contains it.
var layers = [][]string{
	{"proto"},
	{"internal"},
	{"pkg/catalog", "pkg/store", "pkg/identity", "pkg/config", "pkg/tracing", "pkg/trust"},
	{"internal/domain"},
	{"pkg/tree", "pkg/transfer", "pkg/reconcile", "pkg/plan", "pkg/access", "pkg/join", "pkg/harbor"},
	{"pkg/view", "pkg/registry"},
	{"pkg/web"},
	{"internal/app"},
	{agentParts + "/model"},
	{agentParts + "/rpc"},
	{agentParts + "/site"},
	{agentParts + "/replicate"},
	{agentParts + "/retention"},
	{agentParts + "/rollout"},
	{agentParts + "/observe"},
	{agentParts + "/operation"},
	{agentParts + "/api"},
	{"pkg/agent"},
	{"cmd"},
	{"integration"},
}

// unlayered lists the folders that support tests or the build, or that only embed files. The layers do not
// apply to them.
var unlayered = []string{"internal/testing", "internal/tools", agentParts + "/testing", "deploy", "docs"}

// peers lists the parts of one layer that must not import each other.
var peers = [][]string{
	{agentParts + "/replicate/deliver", agentParts + "/replicate/publish", agentParts + "/replicate/audit",
		agentParts + "/replicate/deltas"},
	{agentParts + "/replicate/reconciler", agentParts + "/replicate/sweep"},
}

// registryUsers lists the folders that may import the registry client.
var registryUsers = []string{"internal/registry", "pkg/registry", "internal/app", "pkg/agent", "cmd", "integration"}

// layerOf returns the entry of layers to which a package belongs, and the index of its layer. The entry is
// empty if there is none.
func layerOf(p string) (entry string, index int) {
	for i, layer := range layers {
		for _, folder := range layer {
			if below(p, folder) && len(folder) > len(entry) {
				entry = folder
				index = i
			}
		}
	}

	// A new folder among the agent's parts must get a layer of its own.
	if entry == "pkg/agent" && below(p, agentParts) {
		return "", 0
	}
	return entry, index
}

// brokenImport returns why one package of the module may not import another one. It returns "" if it may.
func brokenImport(from, to string) string {
	if below(to, "integration") && !below(from, "integration") {
		return "nothing imports the integration tests"
	}
	if below(to, "cmd") && !below(from, "cmd") {
		return "nothing imports a command"
	}
	if belowAny(from, unlayered) || belowAny(to, unlayered) {
		return ""
	}

	if below(to, "internal/registry") && !belowAny(from, registryUsers) {
		return "only the agent, the commands and pkg/registry talk to registries"
	}
	for _, parts := range peers {
		if from != to && slices.Contains(parts, from) && slices.Contains(parts, to) {
			return "these parts do not know each other, and pkg/agent connects them"
		}
	}

	fromEntry, fromIndex := layerOf(from)
	toEntry, toIndex := layerOf(to)
	switch {
	case fromEntry == toEntry:
		return ""
	case fromIndex == toIndex:
		return "packages of one layer do not import each other"
	case fromIndex < toIndex:
		return fmt.Sprintf("%s is above %s, and no import leads upward", toEntry, fromEntry)
	}
	return ""
}

func TestLayers(t *testing.T) {
	for _, p := range load(t) {
		from, ok := p.rel()
		if !ok {
			continue
		}
		if entry, _ := layerOf(from); entry == "" && !belowAny(from, unlayered) {
			t.Errorf("%s is in no layer: add it to the layers in internal/testing/archtest", from)
		}

		for _, imported := range p.Imports {
			to, ours := strings.CutPrefix(imported, module+"/")
			if !ours {
				continue
			}
			if why := brokenImport(from, to); why != "" {
				t.Errorf("%s imports %s: %s", from, to, why)
			}
		}
	}
}

// TestLayers_Libraries checks that no library reaches pkg through a package outside of the layers.
func TestLayers_Libraries(t *testing.T) {
	for _, p := range load(t) {
		rel, _ := p.rel()
		if entry, _ := layerOf(rel); entry != "internal" || belowAny(rel, unlayered) {
			continue
		}

		for _, dep := range p.Deps {
			if below(dep, module+"/pkg") {
				t.Errorf("the library %s depends on %s: pass it what it needs, or move it to internal/domain or "+
					"internal/app", rel, dep)
			}
		}
	}
}

// TestLayers_Documented checks that the map in the manual has every layer.
func TestLayers_Documented(t *testing.T) {
	manual, err := os.ReadFile("../../../docs/architecture.md")
	if err != nil {
		t.Fatal(err)
	}

	for _, folder := range slices.Concat(layers...) {
		name := strings.TrimPrefix(folder, agentParts+"/")
		if !strings.Contains(string(manual), "`"+name+"`") {
			t.Errorf("the map of layers in docs/architecture.md does not have `%s`", name)
		}
	}
}

// TestLayers_RulesBite checks that the rules refuse forbidden imports.
func TestLayers_RulesBite(t *testing.T) {
	for _, tt := range []struct {
		from, to string
		ok       bool
	}{
		{"cmd/fanoutd", "pkg/agent", true},
		{"pkg/agent", "pkg/tree", true},
		{"pkg/agent", "pkg/web", true},
		{"pkg/agent", "pkg/agent/internal/api/admin", true},
		{"pkg/tree", "pkg/catalog", true},
		{"pkg/transfer", "pkg/store", true},
		{"pkg/store/storetest", "pkg/store", true},
		{"pkg/catalog", "proto/fanout/catalog/v1", true},
		{"pkg/web", "pkg/view", true},
		{"pkg/view", "pkg/plan", true},
		{"integration", "pkg/agent", true},
		{"internal/app/settings", "pkg/view", true},

		{"pkg/agent/internal/replicate/deliver", "pkg/agent/internal/replicate/publish", false},
		{"pkg/agent/internal/replicate/deliver", "pkg/agent/internal/api/admin", false},
		{"pkg/agent/internal/site/refs", "pkg/agent/internal/observe/overview", false},
		{"pkg/web", "pkg/agent", false},
		{"pkg/view", "pkg/web", false},
		{"pkg/view", "internal/app/settings", false},
		{"pkg/catalog", "pkg/tree", false},
		{"pkg/catalog", "internal/domain/pull", false},
		{"pkg/tree", "pkg/registry", false},
		{"pkg/tree", "internal/registry", false},
		{"pkg/store", "pkg/catalog", false},
		{"pkg/store/storetest", "pkg/transfer", false},
		{"pkg/agent", "cmd/fanoutd", false},
		{"pkg/agent", "integration", false},
		{"internal/domain/pull", "pkg/tree", false},
		{"internal/wait", "pkg/catalog", false},
		{"proto/fanout/tree/v1", "pkg/catalog", false},
	} {
		if why := brokenImport(tt.from, tt.to); (why == "") != tt.ok {
			t.Errorf("%s imports %s: %q", tt.from, tt.to, why)
		}
	}
}

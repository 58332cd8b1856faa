package view_test

import (
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/view"
)

var savings = view.Savings{
	SchemaVersion: 1, Old: "docker.io/team/app:1", New: "docker.io/team/app:2", NewPlatforms: []string{"linux/s390x"},
	ChangedBytes: 1040 << 20, SentBytes: 1004 << 20, Factor: 1.04, RebuildSeconds: 4.2,
	Images: []view.SavingsImage{
		{Platform: "linux/amd64", Layers: []view.SavingsLayer{
			{Digest: digestA, Bytes: 30 << 20, Reason: view.NoDeltaUnchanged},
			{Digest: digestB, Bytes: 40 << 20, SentBytes: 4 << 20, Base: digestA, Builder: "gzip: another encoder",
				DeltaBytes: 4 << 20, RecipeBytes: 3 << 20, RebuildSeconds: 4.2},
		}},
		{Platform: "linux/arm64", Layers: []view.SavingsLayer{
			{Digest: digestA, Bytes: 1000 << 20, SentBytes: 1000 << 20, Reason: view.NoDeltaCompression},
			{Digest: digestB, Bytes: 40 << 20, Reason: view.NoDeltaShared},
		}},
	},
}

func TestSavings_Fits80Columns(t *testing.T) {
	for line := range strings.SplitSeq(savings.Text(view.Style{}), "\n") {
		if len(line) > 80 {
			t.Errorf("%d columns: %s", len(line), line)
		}
	}
}

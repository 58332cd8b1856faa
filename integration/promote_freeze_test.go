package integration

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestPromote_Preflight: the preflight shows a freeze, and the rollout that the promotion would end.
func TestPromote_Preflight(t *testing.T) {
	t.Parallel()
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"})
	hq, gd := sites["hq-a"], sites["gd-a"]
	const ref = "prod/web:stable"
	digest := push(t, hq, ref, image(t, 1<<10, 1))
	waitServes(t, gd, ref, digest)
	hq.waitDeliveredEverywhere(ref, digest)
	if _, err := gd.admin().SetFreeze(t.Context(), &adminv1.SetFreezeRequest{
		Group: gd.group, Reason: "stocktaking", Until: timestamppb.New(time.Now().Add(time.Hour))}); err != nil {
		t.Fatal(err)
	}
	plan := filepath.Join(t.TempDir(), "plan.yaml")
	if err := os.WriteFile(plan, []byte(planOf(`{name: all, groups: ["**"], gates: {before: [{approval: {}}]}}`)), 0o600); err != nil {
		t.Fatal(err)
	}
	var started view.Promotion
	out, code := hq.ctl("promote", ref, "--as", "fit", "--plan", plan, "--yes", "-o", "json")
	if err := json.Unmarshal(out, &started); err != nil || code != 0 {
		t.Fatalf("exit code %d, %v: %s", code, err, out)
	}
	eventually(t, "the preflight has both", func() error {
		out, code := hq.ctl("promote", ref, "--as", "fit", "--plan", plan, "--supersede", "--dry-run")
		if code != 0 {
			return fmt.Errorf("exit code %d: %s", code, out)
		}
		return checkContains(strings.Join(strings.Fields(string(out)), " "), "Not ready, of 2 sites", "freeze: its tags are frozen in hq/gd by local until", "stocktaking", "fanoutctl thaw", "rollout "+started.ID+" (awaiting-approval, wave 1 of 1 all)", "this ends rollout", "it has released nothing yet")
	})
}

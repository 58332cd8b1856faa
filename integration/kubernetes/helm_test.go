//go:build linux

package kubernetes

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/fanout-io/fanout/internal/testing/kube"
)

// chartTemplate has a migration, and an application that needs the database. Its arguments are the image and more of its container.
const chartTemplate = `
apiVersion: batch/v1
kind: Job
metadata: {name: migrate, annotations: {helm.sh/hook: "pre-install,pre-upgrade"}}
spec: {template: {spec: {restartPolicy: Never, containers: [{name: app, image: "%s", args: [done]}]}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: app}
spec:
  selector: {matchLabels: {app: app}}
  template:
    metadata: {labels: {app: app}}
    spec: {containers: [{name: app, image: "%[1]s", args: [need, "$(DB_SERVICE_HOST):5432"], %s}]}
`

const helmPlan = `
apiVersion: fanout/v1
kind: Plan
metadata: {name: helm}
spec:
  waves:
  - {name: canary, groups: [hq/sz], await: healthy, soak: 30s, deadline: 3m, onFailure: rollback}
  - {name: rest, groups: [hq/gz]}
`

// TestHelm deploys by the manual's script. A good release survives a restart of its database. One that Helm rejects after
// its migration never leaves the canary.
func TestHelm(t *testing.T) {
	c := startTwoCities(t)
	c.Headquarters.WriteFile(c.Headquarters.Dir+"/plan.yaml", helmPlan)
	c.atHeadquarters("fanoutctl apply -f ~/plan.yaml")
	c.Node.Must(`kubectl -n shop-sz create deployment db --image kube.test/pause:1 --port 5432 -- /pause serve :5432
		kubectl -n shop-sz expose deployment db
		kubectl -n shop-sz rollout status --timeout 2m deployment/db`)
	page, err := os.ReadFile("docs/release/gitops.md")
	c.must(err)
	_, script, _ := strings.Cut(string(page), "# deploy.sh")
	script, _, _ = strings.Cut(script, "```")
	c.Node.WriteFile(c.Node.Dir+"/deploy.sh", strings.NewReplacer("-n shop", "-n shop-sz", "10m", "40s").Replace(script))
	c.Node.WriteFile(c.Node.Dir+"/ca.crt", c.atHeadquarters("cat ~/etc/ca.crt"))

	c.promoteChart("1.0.0", "")
	c.Node.Must("sh ~/deploy.sh")
	c.await(c.Headquarters, "the canary soaks", "fanoutctl rollout show prod/app | grep soaking")
	c.Node.Must("kubectl -n shop-sz scale deployment/db --replicas 0")
	c.Await("the application crashes again and again", "kubectl -n shop-sz get pods -l app=app -o yaml | grep 'restartCount: [2-9]'")
	c.Node.Must("kubectl -n shop-sz scale deployment/db --replicas 1")
	if out := c.atHeadquarters("fanoutctl rollout watch prod/app --timeout 5m 2>&1"); !strings.Contains(out, "has crashed") {
		t.Errorf("the rollout has not seen the crashes:\n%s", out)
	}

	c.promoteChart("2.0.0", "readinessProbe: {tcpSocket: {port: 1}}")
	if out, err := c.Node.Shell(nil, "sh ~/deploy.sh"); err == nil {
		t.Fatalf("Helm has accepted the release:\n%s", out)
	}
	c.Node.Must("kubectl -n shop-sz get job migrate -o wide | grep 'Complete.*app:2.0.0'")
	out, err := c.Headquarters.Shell(nil, "fanoutctl rollout watch prod/app --timeout 5m 2>&1")
	if err == nil || !strings.Contains(out, "rolled-back") || !strings.Contains(out, "Deployment shop-sz/app") {
		t.Fatalf("the rejected release ends with %v:\n%s", err, out)
	}
	c.atHeadquarters("fanoutctl rollout show prod/app | grep '^rest  *skipped'")
	c.Node.Must("sh ~/deploy.sh && kubectl -n shop-sz get job migrate -o wide | grep app:1.0.0")
}

// promoteChart releases a new image with its chart, and returns when the canary has them.
func (c *twoCities) promoteChart(version, container string) {
	image, chart := "prod/app:"+version, "prod/shop:"+version
	c.must(c.hq.push(image, c.variant(c.Pause)))
	c.Headquarters.WriteFile(c.Headquarters.Dir+"/chart/Chart.yaml", "{apiVersion: v2, name: shop, version: "+version+"}")
	c.Headquarters.WriteFile(c.Headquarters.Dir+"/chart/templates/all.yaml", fmt.Sprintf(chartTemplate, c.canary.site.host+"/"+image, container))
	c.atHeadquarters(`cd && helm package chart
		helm push shop-` + version + `.tgz oci://hq.example.com:5000/prod --ca-file etc/ca.crt \
			--username root --password "$(cat etc/users/root/password)"
		fanoutctl promote --plan helm --yes ` + image + " " + chart)
	kube.Eventually(c.t, "the canary has the chart", func() error {
		_, err := remote.Head(c.canary.site.reference(chart), c.canary.site.options()...)
		return err
	})
}

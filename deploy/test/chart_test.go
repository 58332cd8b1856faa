package deploy_test

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	certmanagerv1 "github.com/cert-manager/cert-manager/pkg/apis/certmanager/v1"
	monitoringv1 "github.com/prometheus-operator/prometheus-operator/pkg/apis/monitoring/v1"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	policyv1 "k8s.io/api/policy/v1"
	"k8s.io/apimachinery/pkg/labels"
	"sigs.k8s.io/yaml"
)

const (
	basic = "image: registry.example.com/fanout:1\ntls: {trustDomain: example.com}\n"

	besideHarbor = `
image: registry.example.com/fanout:1
registry: {url: "https://harbor.example.com", secret: harbor-robot, caSecret: harbor-ca}
tls: {trustDomain: example.com, issuerRef: {name: fanout, kind: ClusterIssuer}, dnsNames: [images.example.com]}
external: {domain: fanout.example.com, annotations: {example.com/pool: public}}
monitoring: {enabled: true, labels: {release: prometheus}}
env: [{name: TIER, value: top}]
config: {labels: {tier: "${TIER}"}, publish: {repositories: ["prod/**"]}}
podLabels: {team: images}
podAnnotations: {example.com/note: x}
imagePullSecrets: [{name: login}]
`

	ownRegistries = `
image: registry.example.com/fanout:1
group: hq/gd
parents: ["fanout-hq-0.fanout.example.com:7400"]
replicas: 1
registry: {type: embedded}
tls: {trustDomain: example.com}
secrets: [users]
config: {registry: {auth: {htpasswd: /etc/fanout/secrets/users/htpasswd}}, http: {tls: {cert: "/etc/fanout/tls/${POD_NAME}/tls.crt", key: "/etc/fanout/tls/${POD_NAME}/tls.key"}}}
antiAffinity: required
persistence: {size: 2Ti, storageClass: local}
monitoring: {enabled: true, alerts: false, dashboard: false}
`
)

// secrets are those that people create.
var secrets = map[string]map[string]string{
	"harbor-robot": {"username": "robot$fanout", "password": "secret\n", "webhook": "secret\n"},
	"users":        {"htpasswd": "alice:$2y$05$e9mNEBwEV4nnDXbHWXBNdOMrSWxWdSM2wAhTTBYpbYrTBUtnt1Jja\n"},
}

// cluster of pods, each in a container of its own.
type pods struct {
	t       *testing.T
	release release
	network *network
	ca      string
}

func newPods(t *testing.T, r release) *pods {
	t.Helper()
	p := &pods{t: t, release: r, network: newNetwork(), ca: filepath.Join(t.TempDir(), "ca")}
	p.ctl("ca", "init", "--dir", p.ca, "--trust-domain", "example.com")
	return p
}

func (p *pods) ctl(args ...string) { run(p.t, filepath.Join(programs, "fanoutctl"), args...) }

// secret returns the content of a secret: that of a pod's certificate, or one that people create.
func (p *pods) secret(name string) map[string]string {
	p.t.Helper()
	if name == "harbor-ca" {
		return map[string]string{"ca.crt": read(p.t, filepath.Join(p.ca, "ca.crt"))}
	}
	pod, found := strings.CutSuffix(name, "-tls")
	if !found {
		if secrets[name] == nil {
			p.t.Fatalf("nobody creates the secret %s", name)
		}
		return secrets[name]
	}
	var issue []string
	for _, x := range all[*certmanagerv1.Certificate](p.release) {
		if x.Spec.SecretName == name { // what the issuer would do
			id, _ := strings.CutPrefix(x.Spec.URIs[0], "spiffe://example.com/group/")
			group, site, _ := strings.Cut(id, "/site/")
			issue = []string{"ca", "issue", "--group", group, "--site", site, "--dns", strings.Join(x.Spec.DNSNames, ",")}
		}
	}
	for line := range strings.Lines(p.release.notes) { // what people would do
		if command, found := strings.CutPrefix(strings.TrimSpace(line), "fanoutctl "); found && strings.Contains(command, " --site "+pod+" ") {
			issue = strings.Fields(command)
		}
	}
	dir := filepath.Join(p.t.TempDir(), pod)
	p.ctl(append(issue, "--ca-dir", p.ca, "--out", dir)...)
	out := map[string]string{}
	for _, key := range []string{"tls.crt", "tls.key", "ca.crt"} {
		out[key] = read(p.t, filepath.Join(dir, key))
	}
	return out
}

func (p *pods) set() *appsv1.StatefulSet { return only[*appsv1.StatefulSet](p.t, p.release) }

// container creates the container of a pod, with its environment and volumes, and a volume of data.
func (p *pods) container(i int, data string) *container {
	p.t.Helper()
	set := p.set()
	spec := set.Spec.Template.Spec
	pod := fmt.Sprintf("%s-%d", set.Name, i)
	env := map[string]string{"KUBERNETES_SERVICE_HOST": "127.0.0.1"} // The kubelet sets this in each pod.
	for _, v := range spec.Containers[0].Env {
		switch from := v.ValueFrom; {
		case from == nil:
			env[v.Name] = v.Value
		case from.FieldRef != nil && from.FieldRef.FieldPath == "metadata.name":
			env[v.Name] = pod
		case from.SecretKeyRef != nil:
			env[v.Name] = p.secret(from.SecretKeyRef.Name)[from.SecretKeyRef.Key]
		}
	}
	address := p.network.give(p.t, fmt.Sprintf("%s.%s.%s.svc", pod, set.Spec.ServiceName, namespace))
	c := newContainer(p.t, p.network, address, env)
	files, modes := map[string]map[string]string{}, map[string]os.FileMode{}
	for _, v := range spec.Volumes {
		files[v.Name], modes[v.Name] = p.files(v)
	}
	for _, m := range spec.Containers[0].VolumeMounts {
		if m.Name == set.Spec.VolumeClaimTemplates[0].Name {
			c.mount(data, m.MountPath)
			continue
		}
		if m.MountPath == "/tmp" {
			continue // the container has one
		}
		if files[m.Name] == nil || !m.ReadOnly {
			p.t.Errorf("volume %s is missing, or can be written", m.Name)
		}
		for path, text := range files[m.Name] {
			c.writeAs(filepath.Join(m.MountPath, path), []byte(text), modes[m.Name])
		}
	}
	return c
}

// files returns the files of a volume, and their mode.
func (p *pods) files(v corev1.Volume) (out map[string]string, mode os.FileMode) {
	p.t.Helper()
	pick := func(content map[string]string, items []corev1.KeyToPath) map[string]string {
		if len(items) == 0 {
			return content
		}
		out := map[string]string{}
		for _, item := range items {
			if content[item.Key] == "" {
				p.t.Errorf("volume %s: the secret has no key %s", v.Name, item.Key)
			}
			out[item.Path] = content[item.Key]
		}
		return out
	}
	out, mode = map[string]string{}, 0o644
	switch {
	case v.ConfigMap != nil:
		for _, m := range all[*corev1.ConfigMap](p.release) {
			if m.Name == v.ConfigMap.Name {
				maps.Copy(out, m.Data)
			}
		}
	case v.Secret != nil:
		mode = os.FileMode(*v.Secret.DefaultMode)
		maps.Copy(out, pick(p.secret(v.Secret.SecretName), v.Secret.Items))
	case v.Projected != nil:
		mode = os.FileMode(*v.Projected.DefaultMode)
		for _, source := range v.Projected.Sources {
			maps.Copy(out, pick(p.secret(source.Secret.Name), source.Secret.Items))
		}
	}
	return out, mode
}

// TestChart renders the chart for several places. The objects must be valid and fit together, and fanoutd must accept
// its configuration in each pod.
func TestChart(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		values string
		warns  string
	}{
		"beside Harbor":                    {besideHarbor, ""},
		"below, with registries":           {ownRegistries, ""},
		"witnesses":                        {basic + "registry: {type: none}\nnetworkPolicy: {enabled: false}\n", ""},
		"a small volume and spool":         {basic + "registry: {type: none}\npersistence: {size: 1G}\nconfig: {limits: {spool: 0.9GB}}\n", ""},
		"another registry without a login": {basic + "registry: {type: oci, url: \"https://registry.example.com\"}\nfullnameOverride: hq\n", ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r, err := render(t, "fanout-hq", tt.values, 0)
			if err != nil {
				t.Fatal(err)
			}
			fits(t, r)
			p := newPods(t, r)
			set := p.set()
			for i := range int(*set.Spec.Replicas) {
				c := p.container(i, t.TempDir())
				out, err := c.run(append(append([]string{"fanoutd"}, set.Spec.Template.Spec.Containers[0].Args...), "--check")...)
				if err != nil || out != "/etc/fanout/config/fanoutd.yaml: ok\n" {
					t.Errorf("pod %d: %v, %s", i, err, out)
				}
			}
		})
	}
}

// fits checks that objects find each other by their labels, ports and names.
func fits(t *testing.T, r release) {
	t.Helper()
	set := only[*appsv1.StatefulSet](t, r)
	pod := labels.Set(maps.Clone(set.Spec.Template.Labels))
	pod["statefulset.kubernetes.io/pod-name"] = set.Name + "-0"
	ports := map[string]bool{}
	for _, p := range set.Spec.Template.Spec.Containers[0].Ports {
		ports[p.Name] = true
	}
	selects := func(what string, selector map[string]string) {
		if len(selector) == 0 || !labels.SelectorFromSet(selector).Matches(pod) {
			t.Errorf("%s does not select the pods: %v, %v", what, selector, pod)
		}
	}
	selects("the StatefulSet", set.Spec.Selector.MatchLabels)
	selects("the PodDisruptionBudget", only[*policyv1.PodDisruptionBudget](t, r).Spec.Selector.MatchLabels)
	headless := 0
	for _, s := range all[*corev1.Service](r) {
		if s.Spec.Selector["statefulset.kubernetes.io/pod-name"] != set.Name+"-1" && s.Spec.Selector["statefulset.kubernetes.io/pod-name"] != set.Name+"-2" {
			selects("service "+s.Name, s.Spec.Selector)
		}
		for _, p := range s.Spec.Ports {
			if !ports[p.TargetPort.String()] {
				t.Errorf("service %s: the pods have no port %s", s.Name, p.TargetPort.String())
			}
		}
		if s.Annotations["external-dns.alpha.kubernetes.io/hostname"] != s.Annotations["external-dns.kubernetes.io/hostname"] {
			t.Errorf("service %s does not name its host to all versions of external-dns: %v", s.Name, s.Annotations)
		}
		if s.Name == set.Spec.ServiceName && s.Spec.ClusterIP == corev1.ClusterIPNone && s.Spec.PublishNotReadyAddresses {
			headless++
		}
	}
	if headless != 1 {
		t.Error("pods have no names while they are not ready")
	}
	for _, policy := range all[*networkingv1.NetworkPolicy](r) {
		selects("the NetworkPolicy", policy.Spec.PodSelector.MatchLabels)
		for _, rule := range policy.Spec.Ingress {
			for _, p := range rule.Ports {
				if !ports[p.Port.String()] {
					t.Errorf("the NetworkPolicy has the port %s", p.Port)
				}
				if p.Port.String() != "fabric" && p.Port.String() != "registry" && len(rule.From) == 0 {
					t.Errorf("everybody reaches the port %s", p.Port)
				}
			}
		}
	}
	for _, m := range all[*monitoringv1.ServiceMonitor](r) {
		n := 0
		for _, s := range all[*corev1.Service](r) {
			if labels.SelectorFromSet(m.Spec.Selector.MatchLabels).Matches(labels.Set(s.Labels)) {
				n++
			}
		}
		if n != 1 {
			t.Errorf("the ServiceMonitor selects %d services, so each pod is read as often", n)
		}
	}
}

// TestChart_Monitoring compares alerts and dashboard with the files that everybody else uses.
func TestChart_Monitoring(t *testing.T) {
	t.Parallel()
	r, err := render(t, "hq", besideHarbor, 0)
	if err != nil {
		t.Fatal(err)
	}
	var want monitoringv1.PrometheusRuleSpec
	if err := yaml.UnmarshalStrict([]byte(read(t, "../prometheus/fanout.rules.yml")), &want); err != nil {
		t.Fatal(err)
	}
	if got := only[*monitoringv1.PrometheusRule](t, r).Spec; len(want.Groups) == 0 || !reflect.DeepEqual(got, want) {
		t.Errorf("the alerts are %v", got)
	}
	dashboards := 0
	for _, m := range all[*corev1.ConfigMap](r) {
		if text := m.Data["fanout.json"]; text != "" {
			dashboards++
			if strings.TrimSpace(text) != strings.TrimSpace(read(t, "../grafana/fanout.json")) {
				t.Error("the dashboard differs from deploy/grafana/fanout.json")
			}
		}
	}
	if dashboards != 1 {
		t.Errorf("%d dashboards", dashboards)
	}
}

// TestChart_Refuses checks that wrong values are refused with what to do.
func TestChart_Refuses(t *testing.T) {
	t.Parallel()
	for values, want := range map[string]string{
		"registry: {type: none}":                                  "set tls.trustDomain to",
		"tls: {trustDomain: example.com}\nregistry: {type: none}": "set image to",
		basic: "set registry.url to",
		basic + "group: hq/gd\nregistry: {type: none}":                                         "set parents to the addresses of the agents above group hq/gd",
		basic + "registry: {type: none}\npersistence: {size: 20Gi}":                            "persistence.size is 20Gi, which must be more than config.limits.spool, 20GiB",
		basic + "registry: {type: none}\npersistence: {size: 500Mi}":                           "persistence.size is 500Mi, which must be more than config.limits.spool, 20GiB",
		basic + "registry: {type: none}\npersistence: {size: 20G}":                             "persistence.size is 20G, which must be more than",
		basic + "registry: {type: none}\nconfig: {limits: {spool: 1TiB}}":                      "must be more than config.limits.spool, 1TiB",
		basic + "registry: {type: none}\nconfig: {limits: {spool: 1.5 tb}}":                    "must be more than config.limits.spool, 1.5 tb",
		basic + "registry: {type: none}\nconfig: {limits: {spool: 42949672960}}":               "must be more than config.limits.spool, 42949672960",
		basic + "registry: {type: none}\nconfig: {limits: {spool: 20Gi}}":                      "config.limits.spool is 20Gi, which is not a size",
		basic + "registry: {type: none}\ngroup: HQ":                                            "group",
		basic + "registry: {type: none}\ngroup: hq_":                                           "group",
		basic + "registry: {type: none}\ngroup: hq/gd\nparents: [\"https://hq-a:7400\"]":       "parents",
		basic + "registry: {type: none}\nexternal: {domain: \"https://fanout.example.com\"}":   "external/domain",
		basic + "registry: {type: none}\nreplicas: 8":                                          "replicas",
		basic + "registry: {type: none}\nreplica: 1":                                           "replica",
		basic + "registry: {type: harbour, url: \"https://harbor.example.com\"}":               "registry/type",
		basic + "registry: {url: \"https://harbor.example.com/v2\"}":                           "registry/url",
		basic + "registry: {type: none}\nfullnameOverride: \"" + strings.Repeat("a", 51) + `"`: "fullnameOverride",
	} {
		if _, err := render(t, "fanout", values, 0); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s\ngot %v, want %q", values, err, want)
		}
	}
}

// commands returns the commands for a pod that the notes print.
func commands(t *testing.T, r release, contains string) (lines [][]string) {
	t.Helper()
	for line := range strings.Lines(r.notes) {
		if _, command, found := strings.Cut(strings.TrimSpace(line), " -- "); found && strings.Contains(command, contains) {
			lines = append(lines, strings.Fields(command))
		}
	}
	return lines
}

func TestChart_Notes(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		had  int64
		want []string
	}{
		{0, nil},
		{3, nil},
		{1, []string{"fanoutctl member add fanout-hq-1 fanout-hq-1.fanout-hq-members.registry.svc:7401", "fanoutctl member add fanout-hq-2 fanout-hq-2.fanout-hq-members.registry.svc:7401"}},
		{5, []string{"fanoutctl member remove fanout-hq-3", "fanoutctl member remove fanout-hq-4"}},
	} {
		r, err := render(t, "fanout-hq", besideHarbor, tt.had)
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, c := range commands(t, r, "member") {
			got = append(got, strings.Join(c, " "))
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("from %d pods to 3: %q, want %q in\n%s", tt.had, got, tt.want, r.notes)
		}
		if !strings.Contains(r.notes, "\n  fanout-hq-2.fanout.example.com:7400\n") || strings.Contains(r.notes, "<no value>") {
			t.Errorf("the notes are\n%s", r.notes)
		}
	}
}

// TestChart_Certificates: without cert-manager, the notes have the commands for each certificate that is missing.
func TestChart_Certificates(t *testing.T) {
	t.Parallel()
	for secrets := range int64(4) {
		r, err := cluster{replicas: secrets, secrets: secrets, size: "40Gi"}.render(t, "fanout-hq", basic+"registry: {type: none}\n")
		if err != nil {
			t.Fatal(err)
		}
		for i := range int64(3) {
			pod := fmt.Sprintf("fanout-hq-%d", i)
			if got := strings.Contains(r.notes, " --site "+pod+" ") && strings.Contains(r.notes, " "+pod+"-tls "); got != (i >= secrets) {
				t.Errorf("with %d certificates, that of pod %d is asked for: %v\n%s", secrets, i, got, r.notes)
			}
		}
	}
}

// TestChart_Volumes: Kubernetes refuses another size in a StatefulSet that exists, so an upgrade keeps the size there, and
// prints how to enlarge each volume.
func TestChart_Volumes(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		had    cluster
		size   string
		volume string // in the StatefulSet
		small  int
	}{
		{cluster{}, "100Gi", "100Gi", 0},
		{cluster{replicas: 2, size: "40Gi"}, "100Gi", "40Gi", 3},
		{cluster{replicas: 3, size: "1Ti"}, "1024Gi", "1Ti", 0},
		{cluster{replicas: 3, size: "1Ti"}, "100Gi", "1Ti", 0},
		{cluster{replicas: 3, size: "900G"}, "1Ti", "900G", 3},
	} {
		r, err := tt.had.render(t, "fanout-hq", basic+"registry: {type: none}\npersistence: {size: "+tt.size+"}\n")
		if err != nil {
			t.Fatal(err)
		}
		if got := only[*appsv1.StatefulSet](t, r).Spec.VolumeClaimTemplates[0].Spec.Resources.Requests.Storage().String(); got != tt.volume {
			t.Errorf("%+v: the StatefulSet has volumes of %s, want %s", tt, got, tt.volume)
		}
		command := `patch pvc data-fanout-hq-%d -p '{"spec":{"resources":{"requests":{"storage":"` + tt.size + `"}}}}'`
		for i := range 3 {
			if got := strings.Contains(r.notes, fmt.Sprintf(command, i)); got != (i < tt.small) {
				t.Errorf("%+v: volume %d is enlarged: %v\n%s", tt, i, got, r.notes)
			}
		}
	}
}

// TestChart_Runs runs the pods of a group: they start at once, one comes back with another address, the group grows as the
// notes say, and all stop in time.
func TestChart_Runs(t *testing.T) {
	if testing.Short() {
		t.Skip("it runs four agents")
	}
	t.Parallel()
	values := basic + "registry: {type: embedded}\nreplicas: "
	r, err := render(t, "fanout-hq", values+"3", 0)
	if err != nil {
		t.Fatal(err)
	}
	p := newPods(t, r)
	grace := time.Duration(*p.set().Spec.Template.Spec.TerminationGracePeriodSeconds) * time.Second
	data := []string{t.TempDir(), t.TempDir(), t.TempDir(), t.TempDir()}
	containers, stops := make([]*container, 4), make([]func(), 4)
	start := func(i int) {
		t.Helper()
		containers[i] = p.container(i, data[i])
		stops[i] = containers[i].start(grace, append([]string{"fanoutd"}, p.set().Spec.Template.Spec.Containers[0].Args...)...)
	}
	ready := func(i int) {
		t.Helper()
		probe := p.set().Spec.Template.Spec.Containers[0].ReadinessProbe.HTTPGet
		eventually(t, fmt.Sprintf("pod %d is ready", i), func() error {
			return get(t.Context(), "http://"+containers[i].address+":7402"+probe.Path)
		})
	}
	for i := range 3 {
		start(i)
	}
	for i := range 3 {
		ready(i)
	}
	arrives(t, containers[2].address+":5000", "team/app:1", push(t, containers[0].address+":5000", "team/app:1"))

	stops[1]()
	data[1] = filepath.Join(containers[1].root, "var/lib/fanoutd")
	start(1)
	ready(1)
	arrives(t, containers[1].address+":5000", "team/app:2", push(t, containers[0].address+":5000", "team/app:2"))

	if r, err = render(t, "fanout-hq", values+"4", 3); err != nil {
		t.Fatal(err)
	}
	p.release = r
	start(3)
	lines := commands(t, r, "member add")
	if len(lines) != 1 {
		t.Fatalf("the notes say %s", r.notes)
	}
	if out, err := containers[0].run(lines[0]...); err != nil {
		t.Fatal(err, out)
	}
	ready(3)
	arrives(t, containers[3].address+":5000", "team/app:3", push(t, containers[0].address+":5000", "team/app:3"))
	for _, stop := range stops {
		stop()
	}
}

func get(ctx context.Context, url string) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s answers %s", url, resp.Status)
	}
	return nil
}

func read(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

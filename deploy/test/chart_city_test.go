package deploy_test

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	certmanagerv1 "github.com/cert-manager/cert-manager/pkg/apis/certmanager/v1"
	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
)

// The tests in integration/kubernetes run such a city. These check the values that they don't use.
const (
	joinedCity = `
image: hq.example.com/fanout:2
group: hq/sz
registry: {type: embedded}
join: {enabled: true, addresses: ["hq.example.com:7400"], tokens: {fanout-hq-0: 0123456789abcdef0123456789abcdef}}
`
	onePod  = "replicas: 1\n"
	exposed = "expose: {hosts: [sz.example.com]}\n"
)

func mustRender(t *testing.T, c cluster, values string) release {
	t.Helper()
	r, err := c.render(t, "fanout-hq", values)
	if err != nil {
		t.Fatal(err)
	}
	fits(t, r)
	return r
}

// TestChart_Expose: the service, the pod and the notes agree on the port, since the site reports the one on which it listens.
func TestChart_Expose(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		expose  string
		service corev1.ServiceType
		port    int32
		notes   string
	}{
		{"hosts: [sz.example.com]", corev1.ServiceTypeNodePort, 30500, "sz.example.com:30500"},
		{"hosts: [sz.example.com], type: LoadBalancer, port: 443, ip: 192.0.2.7", corev1.ServiceTypeLoadBalancer, 443, "sz.example.com:443"},
		{`hosts: ["fd00::50"], type: ClusterIP, ip: "fd00::50"`, corev1.ServiceTypeClusterIP, 5000, "[fd00::50]:5000"},
		{"hosts: [sz.example.com], type: HostPort", "", 5000, "sz.example.com:5000"},
	} {
		r := mustRender(t, cluster{}, joinedCity+onePod+"expose: {"+tt.expose+"}")
		var service corev1.ServiceSpec
		for _, s := range all[*corev1.Service](r) {
			if s.Name == "fanout-hq-registry" {
				service = s.Spec
			}
		}
		if service.Type != tt.service || tt.service != "" && (len(service.Ports) != 1 || service.Ports[0].Port != tt.port) {
			t.Errorf("%s: the service is %+v", tt.expose, service)
		}
		ports := only[*appsv1.StatefulSet](t, r).Spec.Template.Spec.Containers[0].Ports
		if p := ports[len(ports)-1]; p.ContainerPort != tt.port || (p.HostPort != 0) != (tt.service == "") {
			t.Errorf("%s: the pod has %+v", tt.expose, p)
		}
		if !strings.Contains(r.notes, "Nodes pull from "+tt.notes+".") {
			t.Errorf("%s: the notes are\n%s", tt.expose, r.notes)
		}
	}
}

// TestChart_ExposeWithoutJoin: certificates from cert-manager and from "ca issue" have the names that nodes resolve.
func TestChart_ExposeWithoutJoin(t *testing.T) {
	t.Parallel()
	values := "image: x\nregistry: {type: embedded}\nexpose: {hosts: [sz.example.com, 192.0.2.7]}\n" + onePod
	spec := only[*certmanagerv1.Certificate](t, mustRender(t, cluster{}, values+"tls: {trustDomain: example.com, issuerRef: {name: ca}}")).Spec
	if !slices.Equal(spec.DNSNames, []string{"sz.example.com"}) || !slices.Equal(spec.IPAddresses, []string{"192.0.2.7"}) {
		t.Errorf("the certificate has %v and %v", spec.DNSNames, spec.IPAddresses)
	}
	if notes := mustRender(t, cluster{}, values+"tls: {trustDomain: example.com}").notes; !strings.Contains(notes, " --dns sz.example.com --ip 192.0.2.7\n") {
		t.Errorf("the notes are\n%s", notes)
	}
}

// TestChart_PullsBeforeUpgrade: each node that works and has an older image gets a job. A node that is down blocks nothing.
func TestChart_PullsBeforeUpgrade(t *testing.T) {
	t.Parallel()
	keeper := func(node, image, ready string) map[string]any {
		return map[string]any{
			"metadata": map[string]any{"labels": map[string]any{"app.kubernetes.io/name": "fanout-image", "app.kubernetes.io/instance": "fanout-hq"}},
			"spec":     map[string]any{"nodeName": node, "containers": []any{map[string]any{"image": "hq.example.com/fanout:" + image}}},
			"status":   map[string]any{"conditions": []any{map[string]any{"type": "Ready", "status": ready}}},
		}
	}
	c := cluster{replicas: 1, size: "40Gi", pods: []map[string]any{
		keeper("old", "1", "True"), keeper("down", "1", "False"), keeper("current", "2", "True"),
		{"metadata": map[string]any{"name": "foreign"}, "status": map[string]any{}},
	}}
	var nodes []string
	for _, job := range all[*batchv1.Job](mustRender(t, c, joinedCity+exposed+onePod)) {
		nodes = append(nodes, job.Spec.Template.Spec.NodeName)
	}
	if !slices.Equal(nodes, []string{"", "old"}) {
		t.Errorf("the jobs run on %q", nodes)
	}
	if r := mustRender(t, c, joinedCity+exposed); len(all[*batchv1.Job](r))+len(all[*appsv1.DaemonSet](r)) > 0 {
		t.Error("three pods need no help, since two serve while one restarts")
	}
}

// TestChart_OlderRelease: an upgrade with --reuse-values gives the same pods as one with the chart's defaults.
func TestChart_OlderRelease(t *testing.T) {
	t.Parallel()
	for _, values := range []string{besideHarbor, ownRegistries} {
		c := cluster{replicas: 1, size: "40Gi"}
		want := only[*appsv1.StatefulSet](t, mustRender(t, c, values))
		c.unknownValues = []string{"join", "trust", "expose"}
		if got := only[*appsv1.StatefulSet](t, mustRender(t, c, values)); !reflect.DeepEqual(got, want) {
			t.Errorf("got %v\nwant %v", got, want)
		}
	}
}

func TestChart_RefusesCities(t *testing.T) {
	t.Parallel()
	const headquarters = "image: x\nregistry: {type: none}\njoin: {enabled: true}\n"
	for values, want := range map[string]string{
		joinedCity: "set expose.hosts to",
		joinedCity + exposed + "tls: {issuerRef: {name: ca}}":                      "remove one of them",
		joinedCity + exposed + "trust: {secret: keys}":                             "only headquarters may have the signing key",
		joinedCity + exposed + onePod + "imagePullPolicy: Always":                  "use IfNotPresent",
		joinedCity + "expose: {hosts: [sz.example.com], type: HostPort}":           "with several pods",
		joinedCity + "expose: {hosts: [sz.example.com], port: 7400}":               "choose another expose.port",
		joinedCity + "expose: {hosts: [sz.example.com], ip: 192.0.2.7}":            "expose.ip is only for",
		joinedCity + `expose: {hosts: ["sz.example.com:5000"]}`:                    "expose/hosts",
		basic + "registry: {type: none}\n" + exposed:                               "only for the agent's own registry",
		basic + "registry: {type: none}\njoin: {tokens: {fanout-hq-0: \"\"}}":      "without join.enabled",
		basic + "registry: {type: none}\njoin: {tokens: {fanout-hq-0: cut-short}}": "join/tokens",
		headquarters + onePod:                  "fanoutctl trust init",
		headquarters + "trust: {secret: keys}": "begins with one pod",
	} {
		if _, err := render(t, "fanout-hq", values, 0); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s\ngot %v, want %q", values, err, want)
		}
	}
}

// TestChart_PodMetadata: the pods that only pull the image have the user's labels and annotations, too.
func TestChart_PodMetadata(t *testing.T) {
	t.Parallel()
	r := mustRender(t, cluster{}, joinedCity+onePod+exposed+
		"podLabels: {team: a, app.kubernetes.io/name: fanout}\npodAnnotations: {linkerd.io/inject: disabled}")
	for name, pod := range map[string]corev1.PodTemplateSpec{
		"fanout-pull":  only[*batchv1.Job](t, r).Spec.Template,
		"fanout-image": only[*appsv1.DaemonSet](t, r).Spec.Template,
	} {
		hasValues := pod.Labels["team"] == "a" && pod.Annotations["linkerd.io/inject"] == "disabled"
		if !hasValues || pod.Labels["app.kubernetes.io/name"] != name {
			t.Errorf("%s has %v and %v", name, pod.Labels, pod.Annotations)
		}
	}
}

// TestChart_SizeWithFraction compares 1.5Ti with volumes that exist, as Kubernetes writes their sizes.
func TestChart_SizeWithFraction(t *testing.T) {
	t.Parallel()
	for size, smaller := range map[string]bool{"1Ti": true, "1536Gi": false, "1759218604441600m": false} {
		r := mustRender(t, cluster{replicas: 3, size: size}, joinedCity+exposed+"persistence: {size: 1.5Ti}")
		if strings.Contains(r.notes, "enlarge them") != smaller {
			t.Errorf("with volumes of %s, the notes are\n%s", size, r.notes)
		}
	}
}

package deploy_test

import (
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
)

const (
	reportingSite = basic + "registry: {type: none}\nreporter: {namespaces: [shop, '2027']}\n"
	onlyReporter  = "image: fanout:1\nreporter: {servers: ['sz-a:7400', '[fd00::1]:7400'], namespaces: [shop], cluster: east, secret: mine}\n"
)

// TestChart_Reporter: one value is enough, even for a release that is older than it. The reporter gets only its token.
func TestChart_Reporter(t *testing.T) {
	t.Parallel()
	older := cluster{unknownValues: []string{"reporter"}}
	for _, c := range []cluster{{}, older} {
		if r := mustRender(t, c, joinedCity+exposed); len(all[*appsv1.Deployment](r))+len(all[*rbacv1.Role](r)) > 0 {
			t.Error("the reporter is on by default")
		}
		r := mustRender(t, c, reportingSite)
		pod, site := only[*appsv1.Deployment](t, r).Spec.Template, only[*appsv1.StatefulSet](t, r).Spec
		if len(pod.Spec.Volumes) != 1 || pod.Spec.Volumes[0].Secret.SecretName != only[*corev1.Secret](t, r).Name {
			t.Errorf("the reporter has the volumes %v", pod.Spec.Volumes)
		}
		if !*pod.Spec.AutomountServiceAccountToken || *site.Template.Spec.AutomountServiceAccountToken {
			t.Error("only the reporter should have a service account")
		}
		if labels.SelectorFromSet(site.Selector.MatchLabels).Matches(labels.Set(pod.Labels)) {
			t.Error("the reporter counts as a member")
		}
		if args := strings.Join(pod.Spec.Containers[0].Args, " "); strings.Count(args, ".fanout-hq-members.registry.svc:7400") != 3 {
			t.Errorf("the reporter does not know all members: %s", args)
		}
	}
}

func TestChart_ReporterOnlyLists(t *testing.T) {
	t.Parallel()
	r := mustRender(t, cluster{}, reportingSite)
	var namespaces []string
	for _, role := range all[*rbacv1.Role](r) {
		namespaces = append(namespaces, role.Namespace)
		for _, rule := range role.Rules {
			if !slices.Equal(rule.Verbs, []string{"list"}) || slices.Contains(rule.Resources, "secrets") {
				t.Errorf("the reporter may %v", rule)
			}
		}
	}
	if !slices.Equal(namespaces, []string{"shop", "2027"}) || len(all[*rbacv1.ClusterRoleBinding](r)) > 0 {
		t.Errorf("the reporter has roles in %v, or in the whole cluster", namespaces)
	}
}

func TestChart_ReporterToken(t *testing.T) {
	t.Parallel()
	secret := func(c cluster) *corev1.Secret { return only[*corev1.Secret](t, mustRender(t, c, reportingSite)) }
	first := secret(cluster{})
	if token := first.Data["token"]; len(token) < 32 || slices.Equal(token, secret(cluster{}).Data["token"]) {
		t.Errorf("the token %s can be guessed", token)
	}
	upgraded := secret(cluster{objects: map[string]runtime.Object{"Secret/" + first.Name: first}})
	if !slices.Equal(first.Data["token"], upgraded.Data["token"]) {
		t.Error("an upgrade replaces the token")
	}
}

func TestChart_OnlyReporter(t *testing.T) {
	t.Parallel()
	r, err := render(t, "east", onlyReporter, 0)
	if err != nil {
		t.Fatal(err)
	}
	pod := only[*appsv1.Deployment](t, r).Spec.Template.Spec
	if !slices.Contains(pod.Containers[0].Args, "--server=sz-a:7400,[fd00::1]:7400") || pod.Volumes[0].Secret.SecretName != "mine" {
		t.Errorf("the pod is %v", pod)
	}
	if len(r.objects) != 4 || strings.Contains(r.notes, "statefulset") {
		t.Errorf("want a Deployment, an account, a role and its binding; got %d objects and the notes\n%s", len(r.objects), r.notes)
	}

	without := func(value string) string { return strings.Replace(onlyReporter, ", "+value, "", 1) }
	for _, tt := range []struct {
		values, want string
		replicas     int64
	}{
		{without("namespaces: [shop]"), "set reporter.namespaces", 0},
		{without("cluster: east"), "set reporter.cluster", 0},
		{without("secret: mine"), "set reporter.secret", 0},
		{strings.Replace(onlyReporter, "shop", "'*'", 1), "namespaces", 0},
		{onlyReporter + "join: {enabled: true}", "this release has a site", 0},
		{onlyReporter, "this release has a site", 1},
	} {
		if _, err := render(t, "east", tt.values, tt.replicas); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s\ngot %v, want %q", tt.values, err, tt.want)
		}
	}
}

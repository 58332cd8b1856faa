package deploy_test

import (
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
)

// TestChart_RefusesLostTexts: only a value with which the pods run already may lack its quotes.
func TestChart_RefusesLostTexts(t *testing.T) {
	t.Parallel()
	installed := cluster{replicas: 3, size: "40Gi", objects: map[string]runtime.Object{
		"ConfigMap/fanout-hq": &corev1.ConfigMap{Data: map[string]string{"fanoutd.yaml": "labels: {rack: 12}"}}}}
	for config, key := range map[string]string{
		"{labels: {rack: 0755}}":                                "config.labels.rack",
		"{labels: {rack: 12, canary: no}}":                      "config.labels.canary",
		"{subscribe: {tags: {rules: [{include: [v1, 1.10]}]}}}": "config.subscribe.tags.rules.include",
	} {
		_, err := installed.render(t, "fanout-hq", joinedCity+exposed+"config: "+config)
		if err == nil || !strings.Contains(err.Error(), "in "+key+", which") {
			t.Errorf("%s: got %v, want a refusal of %s", config, err, key)
		}
	}
	r := mustRender(t, installed, joinedCity+exposed+"config: {labels: {rack: 12}}")
	if !strings.Contains(r.notes, "config.labels.rack") {
		t.Errorf("the notes don't ask for quotes:\n%s", r.notes)
	}
}

func TestChart_KeepsTexts(t *testing.T) {
	t.Parallel()
	r := mustRender(t, cluster{}, joinedCity+exposed+`
secrets: ["0755"]
persistence: {storageClass: "1.10"}
config: {labels: {a: "0755", b: "no", c: 2026-01-02}, subscribe: {keep: 3}, fabric: {siblings: no},
  raft: {maxFeatureLevel: 11}}`)
	got := only[*corev1.ConfigMap](t, r).Data["fanoutd.yaml"]
	for _, want := range []string{
		`a: "0755"`, `b: "no"`, `c: "2026-01-02"`, "keep: 3", "siblings: false", "maxFeatureLevel: 11", "listen: 0.0.0.0:7401",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("the configuration lacks %s:\n%s", want, got)
		}
	}
}

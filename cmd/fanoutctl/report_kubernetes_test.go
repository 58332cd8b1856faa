package main

import (
	"strings"
	"testing"
)

func TestReportKubernetes_Refuses(t *testing.T) {
	for flags, want := range map[string]string{
		"--namespace shop --empty":                              "only for --kubernetes",
		"--kubernetes --cluster east":                           "Name them with --namespace",
		"--kubernetes --namespace shop":                         "Set it with --cluster",
		"--kubernetes --namespace shop --cluster east --retire": "Leave out --retire",
		"--kubernetes --namespace shop,* --cluster east":        "not a valid namespace",
		"--kubernetes --namespace shop --cluster east":          "must run in a pod",
	} {
		if r := runCtl(t, strings.Fields("report "+flags)...); r.code == 0 || !strings.Contains(r.err, want) {
			t.Errorf("%s: got %+v, want %q", flags, r, want)
		}
	}
}

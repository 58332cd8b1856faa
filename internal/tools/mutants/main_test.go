package main

import (
	"os"
	"strings"
	"testing"
)

// TestMutants: every mutation still fits the code, so a change of that code must update its mutation.
func TestMutants(t *testing.T) {
	for _, m := range mutants {
		if _, err := m.overlay("../../..", t.TempDir()); err != nil {
			t.Errorf("%s: %v", m.guarantee, err)
		}
	}
}

// TestMutants_NoticedByMakeTest: in pkg/agent and integration, make test runs only the core tests.
func TestMutants_NoticedByMakeTest(t *testing.T) {
	core, err := os.ReadFile("../../../.ci/core-tests")
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range trials() {
		onlyCore := m.pkg == "./pkg/agent" || m.pkg == "./integration"
		if onlyCore && !strings.Contains(string(core), "\n"+m.test+"\n") {
			t.Errorf("%s: add %s to .ci/core-tests", m.guarantee, m.test)
		}
	}
}

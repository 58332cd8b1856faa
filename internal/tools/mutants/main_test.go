package main

import "testing"

// TestMutants: every mutation still fits the code, so a change of that code must update its mutation.
func TestMutants(t *testing.T) {
	for _, m := range mutants {
		if _, err := m.overlay("../../..", t.TempDir()); err != nil {
			t.Errorf("%s: %v", m.guarantee, err)
		}
	}
}

package main

import (
	"io"
	"os"
	"path/filepath"
	"testing"
)

// TestNewLauncher_NotInAPod: a pod runs the program of its image, whatever its data directory holds.
func TestNewLauncher_NotInAPod(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "fanoutd.yaml")
	if err := os.WriteFile(file, []byte("dataDir: "+dir+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	t.Setenv("KUBERNETES_SERVICE_HOST", "")
	if newLauncher(io.Discard, configFile(file), "info") == nil {
		t.Error("a machine has no launcher")
	}

	t.Setenv("KUBERNETES_SERVICE_HOST", "kubernetes.default.svc")
	if newLauncher(io.Discard, configFile(file), "info") != nil {
		t.Error("a pod has a launcher")
	}
}

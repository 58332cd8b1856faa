package commonkeys

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/fanout-io/fanout/pkg/config"
)

func TestChecksums_Verifiers(t *testing.T) {
	// Each member has its files in a directory of its own.
	sumOf := func(name, program, key string) string {
		dir := t.TempDir()
		for file, content := range map[string]string{"verify": program, "key": key} {
			if err := os.WriteFile(filepath.Join(dir, file), []byte(content), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		command := []string{filepath.Join(dir, "verify"), "--key=" + filepath.Join(dir, "key"), "/dev/stdin"}
		return Checksums(&config.Config{Verifiers: []config.Verifier{{Name: name, Command: command}}})["verifiers"]
	}

	usual := sumOf("signed", "ELF 1", "ours")
	if usual != sumOf("signed", "ELF 2", "ours") {
		t.Error("members differ in the version of the program, or in their paths")
	}
	for what, sum := range map[string]string{
		"key":  sumOf("signed", "ELF 1", "theirs"),
		"name": sumOf("other", "ELF 1", "ours"),
		"none": Checksums(&config.Config{})["verifiers"],
	} {
		if sum == usual || sum == "" {
			t.Errorf("%s: the difference is not seen", what)
		}
	}
	if sumOf("signed", "#!/bin/sh\nexit 0", "ours") == sumOf("signed", "#!/bin/sh\nexit 1", "ours") {
		t.Error("the difference of two scripts is not seen")
	}
}

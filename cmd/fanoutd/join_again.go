package main

import (
	"bytes"
	"fmt"
	"strings"

	"github.com/fanout-io/fanout/internal/app/install/existing"
	"github.com/fanout-io/fanout/internal/app/install/service"
	"github.com/fanout-io/fanout/internal/domain/serving"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/join"
)

// checkExistingSite checks the flags against a site that has joined before. Without --if-missing, most differences are only a
// warning: the command may be what starts the agent each time, and an edited configuration must not stop that.
func (n *joiner) checkExistingSite(site *existing.Site, isFlagSet func(flag string) bool) error {
	want := n.Site
	if !isFlagSet("data-dir") && want.DataDir == service.DataDir {
		want.DataDir = ""
	}
	differences := site.Differences(want)
	if ca := site.Config.TLS.CA; len(n.caChecksums) > 0 && !hasAuthority(ca, n.caChecksums) {
		differences = append(differences, "--authority is not in "+ca+", so it is of another fabric or was replaced")
	}

	// The user would believe that the other Harbor was set up.
	hint := site.RegistryHint(want.Registry)
	setsUpOtherHarbor := n.harbor.Wanted && hint != ""
	if n.ifMissing || setsUpOtherHarbor {
		return site.Conflict(differences, want.Registry)
	}

	isSameSite := site.Config.Site == want.Name && site.Config.Group == want.Group // Enroll refuses another one
	if isSameSite && len(differences) > 0 {
		fmt.Fprintf(n.stderr, "Warning: some flags have no effect, because %s exists: %s.\n",
			site.File, strings.Join(differences, "; "))
		if hint != "" {
			fmt.Fprintln(n.stderr, hint)
		}
	}
	return nil
}

// hasAuthority reports whether a file has a CA with one of the checksums.
func hasAuthority(file string, checksums []string) bool {
	authorities, _ := serving.ReadCertificates(file) // a file that can't be read has none
	for _, ca := range authorities {
		for _, text := range checksums {
			if want, err := join.ParseChecksum(text); err == nil && bytes.Equal(want, identity.KeySum(ca)) {
				return true
			}
		}
	}
	return false
}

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

// checkExistingSite compares the flags with a site that has joined before. With --if-missing, every difference
// is an error. Otherwise most differences are only warnings, because people may use "fanoutd join" for every
// start of the agent, and an edited configuration must not prevent the start.
func (j *joiner) checkExistingSite(site *existing.Site, isFlagSet func(flag string) bool) error {
	want := j.Site
	differences := j.differencesFrom(site, isFlagSet)
	registryHint := site.RegistryHint(want.Registry) // It is empty unless the registries differ.
	namesOtherRegistry := registryHint != ""

	// With --harbor-setup, a warning is not enough: the user would believe that the other Harbor was set up.
	setsUpOtherHarbor := j.harbor.Wanted && namesOtherRegistry
	if j.ifMissing || setsUpOtherHarbor {
		return site.Conflict(differences, want.Registry) // It is nil if there are no differences.
	}

	// Another name or group needs no warning, because Enroll refuses it.
	isSameSite := site.Config.Site == want.Name && site.Config.Group == want.Group
	if isSameSite && len(differences) > 0 {
		fmt.Fprintf(j.stderr, "Warning: some flags have no effect, because %s exists: %s.\n",
			site.File, strings.Join(differences, "; "))
		if namesOtherRegistry {
			fmt.Fprintln(j.stderr, registryHint)
		}
	}
	return nil
}

// differencesFrom describes each flag whose value does not match a site that has joined before.
func (j *joiner) differencesFrom(site *existing.Site, isFlagSet func(flag string) bool) []string {
	// The default data directory is not the user's choice, so clear it. An empty field matches every value.
	// Both the flag and the file of --settings can choose a directory.
	want := j.Site
	if !isFlagSet("data-dir") && want.DataDir == service.DataDir {
		want.DataDir = ""
	}
	differences := site.Differences(want)

	caFile := site.Config.TLS.CA
	if len(j.caChecksums) > 0 && !hasAuthority(caFile, j.caChecksums) {
		differences = append(differences, "--authority is not in "+caFile+", so it is of another fabric or was replaced")
	}
	return differences
}

// hasAuthority reports whether a file contains a CA certificate with one of the checksums. It returns false if
// the file can't be read.
func hasAuthority(file string, checksums []string) bool {
	authorities, _ := serving.ReadCertificates(file)
	for _, ca := range authorities {
		for _, text := range checksums {
			if want, err := join.ParseChecksum(text); err == nil && bytes.Equal(want, identity.KeySum(ca)) {
				return true
			}
		}
	}
	return false
}

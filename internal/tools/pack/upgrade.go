package main

import (
	"fmt"
	"path/filepath"

	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/internal/upgrade/layout"
)

// upgradeDir returns the directory of the build for upgrades through the tree.
func (r release) upgradeDir() string { return filepath.Join(r.dir, "upgrade") }

// upgradeBuild writes the build for upgrades through the tree. Machines must be able to compare its version
// with their own, so a release with any other name gets no such build.
func (r release) upgradeBuild() error {
	if len(r.archs) == 0 {
		return nil
	}
	if err := upgrade.CheckVersion(r.version); err != nil {
		if r.keys.upgrade != nil {
			return fmt.Errorf("UPGRADE_KEY has no build to sign, because %w: set VERSION", err)
		}
		fmt.Printf("Note: %s is left out, because %v.\n", r.upgradeDir(), err)
		return nil
	}

	programs := map[string]string{}
	for _, arch := range r.archs {
		programs["linux/"+arch] = filepath.Join(r.programs(arch), "fanoutd")
	}
	if err := layout.Write(r.upgradeDir(), r.version, programs); err != nil {
		return err
	}
	if r.keys.upgrade == nil {
		return nil
	}

	build, err := layout.Read(r.upgradeDir())
	if err != nil {
		return err
	}
	if err := build.Sign(r.keys.upgrade); err != nil {
		return err
	}
	return layout.Save(r.upgradeDir(), build)
}

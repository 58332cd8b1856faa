// The tests of upgrades add this file to fanoutd with "go build -overlay". The end of the program's version names
// its fault, so one program serves for all faults.

package main

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/upgrade"
)

// testTrialTime and testTrialLimit are set by the linker. They are empty if the program keeps the real times.
var testTrialTime, testTrialLimit string

func init() {
	if testTrialTime != "" {
		upgrade.TrialTime, _ = time.ParseDuration(testTrialTime)
		upgrade.TrialLimit, _ = time.ParseDuration(testTrialLimit)
	}

	_, fault, _ := strings.Cut(version, "-")
	if fault == "inert" {
		panic("this test build dies in every mode")
	}
	if slices.Contains(os.Args, "--check") || slices.Contains(os.Args, "--version") {
		return
	}

	switch fault {
	case "crash":
		panic("this test build crashes at once")
	case "hangs":
		fmt.Fprintln(os.Stderr, "this test build hangs at once")
		for {
			time.Sleep(time.Hour)
		}
	case "alone":
		env.TestDialControl = refuseHeadquarters
	case "works":
		upgrade.TrialTime = upgrade.TrialLimit // The trial must not end before the work arrives.
		go afterDelivery(crashAfterWork)
	case "stops":
		upgrade.TrialTime = upgrade.TrialLimit
		go afterDelivery(stopAfterWork)
	case "later":
		go afterDelivery(crashAfterWork)
	case "trial":
		upgrade.TrialTime = upgrade.TrialLimit * 2 / 3 // The test needs time to act during the trial.
	}
}

func refuseHeadquarters(_, address string, _ syscall.RawConn) error {
	if address == "10.99.0.1:7400" {
		return errors.New("this test build can't connect")
	}
	return nil
}

// afterDelivery calls fail when the site's registry has the tag work/app:VERSION.
func afterDelivery(fail func()) {
	tag := "/var/lib/fanoutd/registry/data/docker/registry/v2/repositories/work/app/_manifests/tags/" + version + "/current/link"
	for range time.Tick(100 * time.Millisecond) {
		if _, err := os.Stat(tag); err == nil {
			fail()
		}
	}
}

func crashAfterWork() { panic("this test build crashes after a delivery") }

func stopAfterWork() {
	fmt.Fprintln(os.Stderr, "this test build hangs after a delivery")
	_ = syscall.Kill(os.Getpid(), syscall.SIGSTOP)
}

// Package ramdisk keeps the temporary directories of tests in memory, where creating and syncing files costs little.
//
//	func TestMain(m *testing.M) { os.Exit(ramdisk.Tests{M: m}.Run()) }
//
// A killed process finds its files there again, as on a disk. Set TMPDIR to run the tests on a real disk.
package ramdisk

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/testing/testcache"
)

const (
	// memory is the directory whose files Linux keeps in memory.
	memory = "/dev/shm"
	// needed is the space that must be free there: for several trees with their registries, or for a layer of half
	// a gigabyte at each of three sites.
	needed = 8 << 30
	// prefix is short, because the path of a socket has at most 103 bytes. The process ID follows it, so that the
	// next run can remove what a killed run left.
	prefix = memory + "/fan-"
)

// Tests are the tests of a package. They can be passed to goleak.VerifyTestMain.
type Tests struct{ M *testing.M }

// Run runs the tests and returns the exit code. Their directories are in memory if there is enough of it.
func (t Tests) Run() int {
	if free, _, _ := env.Real().DiskSpace(memory); free < needed || os.Getenv("TMPDIR") != "" {
		return t.run()
	}
	left, _ := filepath.Glob(prefix + "*")
	for _, dir := range left {
		if _, err := os.Stat("/proc/" + strings.TrimPrefix(dir, prefix)); os.IsNotExist(err) {
			_ = os.RemoveAll(dir)
		}
	}
	if dir := prefix + strconv.Itoa(os.Getpid()); os.Mkdir(dir, 0o700) == nil {
		defer os.RemoveAll(dir)
		_ = os.Setenv("TMPDIR", dir)
	}
	return t.run()
}

// run runs the tests, and keeps their many temporary files from slowing down Go's cache of results.
func (t Tests) run() int {
	code := t.M.Run()
	if err := testcache.ForgetTemporaryFiles(); err != nil {
		fmt.Fprintln(os.Stderr, "preparing the result for Go's cache:", err)
		return 1
	}
	return code
}

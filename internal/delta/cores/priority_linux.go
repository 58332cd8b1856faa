package cores

import (
	"syscall"
	"testing"
)

// niceness gives a thread about a tenth of a busy core. With a smaller share, the garbage collector would have
// to wait long for the thread, and that would delay the whole program.
const niceness = 10

// lowerPriority lowers the priority of the calling thread.
//
// It skips the main thread, which never ends and would keep the low priority. It also does nothing in tests,
// because other tests that run at the same time would make a test ten times slower.
func lowerPriority() {
	tid := syscall.Gettid()
	isMainThread := tid == syscall.Getpid()
	if isMainThread || testing.Testing() {
		return
	}

	// This fails only if the priority is already lower.
	_ = syscall.Setpriority(syscall.PRIO_PROCESS, tid, niceness)
}

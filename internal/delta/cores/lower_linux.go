package cores

import (
	"syscall"
	"testing"
)

// niceness gives a thread about a tenth of a busy core. With less, the garbage collector would wait long for the thread,
// and with it the whole program.
const niceness = 10

// lower lowers the priority of the calling thread. It fails only if that is lower already. A test keeps its
// priority, since the tests beside it would make it ten times slower.
func lower() {
	if tid := syscall.Gettid(); tid != syscall.Getpid() && !testing.Testing() { // the main thread never ends
		_ = syscall.Setpriority(syscall.PRIO_PROCESS, tid, niceness)
	}
}

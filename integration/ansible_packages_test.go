package integration

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"
	"time"
)

// rebuildScript changes the agent in the package of the directory $1, and keeps the version.
const rebuildScript = `
cd $1
dpkg-deb --raw-extract *.deb root
printf rebuilt >>root/usr/bin/fanoutd
dpkg-deb -Znone --build root .
rm -r root
`

// lockDpkg takes dpkg's lock, as the daily updates do. Closing the file releases it.
func (h *host) lockDpkg() *os.File {
	h.t.Helper()
	lock, err := os.Create(filepath.Join(h.dir, "var/lib/dpkg/lock-frontend"))
	if err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(func() { _ = lock.Close() })
	if err := syscall.FcntlFlock(lock.Fd(), syscall.F_SETLK, &syscall.Flock_t{Type: syscall.F_WRLCK}); err != nil {
		h.t.Fatal(err)
	}
	return lock
}

// playBehind runs a playbook, and releases a lock when the playbook waits for it.
func (f *fleet) playBehind(lock *os.File, line string) {
	f.t.Helper()
	var out string
	var exit error
	done := make(chan struct{})
	go func() {
		defer close(done)
		out, exit = f.try(line)
	}()
	f.t.Cleanup(func() { <-done })

	waiter := regexp.MustCompile(fmt.Sprintf(`POSIX +ADVISORY +WRITE +%d .*\n\d+: ->`, os.Getpid()))
	isWaiting := func() bool {
		locks, err := os.ReadFile("/proc/locks")
		if err != nil {
			f.t.Fatal(err)
		}
		return waiter.Match(locks)
	}

	// Most tasks of the playbook come before the lock. Like any other playbook, it takes as long as the machine needs.
	for !isWaiting() {
		select {
		case <-done:
			f.t.Fatalf("%s has ended without waiting for the lock: %v\n%s", line, exit, out)
		case <-time.After(200 * time.Millisecond):
		}
	}

	_ = lock.Close()
	<-done
	if exit != nil {
		f.t.Fatalf("%s: %v\n%s", line, exit, out)
	}
}

// TestAnsiblePackages_Long installs a package, and then another build of the same version, while dpkg is busy.
func TestAnsiblePackages_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	f := newFleet(t, "hq-a")
	f.write("inventory.yml",
		"fanout: {hosts: {hq-a: {fanout_group: hq, ansible_user: root, ansible_python_interpreter: /usr/bin/python3}}}", 0o600)
	h := f.hosts["hq-a"]

	lock := h.lockDpkg()
	f.stops("install.yml -e fanout_wait_seconds=1", "Another program has held /var/lib/dpkg/lock-frontend")
	f.playBehind(lock, "install.yml")

	if out, err := exec.CommandContext(t.Context(), "sh", "-ec", rebuildScript, "sh", f.dist).CombinedOutput(); err != nil {
		t.Fatalf("rebuilding the package: %v\n%s", err, out)
	}
	h.run("cp /usr/bin/fanoutd /root/earlier-build")
	f.playBehind(h.lockDpkg(), "upgrade.yml")
	if end := h.run("tail -c 7 /proc/$(systemctl show --property MainPID --value fanoutd)/exe"); end != "rebuilt" {
		t.Fatal("the earlier build still runs")
	}
	h.run("tar -tf /var/backups/fanout/before-1-*.tar")
	f.changesNothing("upgrade.yml")

	// The package is installed, but the earlier build hides it.
	h.run("mkdir -p /usr/local/bin")
	h.run("mv /root/earlier-build /usr/local/bin/fanoutd")
	h.run("systemctl restart fanoutd")
	f.stops("upgrade.yml", `"stderr": "Process `)
}

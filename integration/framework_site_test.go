// This file has spec and site: start, stop and measure the processes of agents.

package integration

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// site is one fanoutd process.
type site struct {
	t       testing.TB
	name    string
	group   string
	dir     string
	data    string // dataDir; default dir
	reg     string
	fabric  string
	raft    string
	http    string
	parents []string
	// fallback parents.
	fallback []string
	members  []*site
	extra    string       // more configuration
	raftKeys string       // more lines of the section raft
	keys     string       // more keys of the embedded registry, each after a comma
	link     *proxy       // in front of fabric, to count its traffic
	gate     string       // address in front of fabric, if something else than link is there
	binary   string       // path of fanoutd, if not the current build
	env      []string     // additional environment variables
	logLevel string       // default: debug
	hurried  bool         // see hurriedAgent
	raftGate string       // address in front of raft, if something is there
	own      *ownRegistry // nil: the registry is embedded
	// registryDir is the directory of a registry that is not embedded.
	registryDir string

	mu     sync.Mutex
	cmd    *exec.Cmd
	log    *bytes.Buffer
	killed bool // the last line of the log may be incomplete
}

// spec describes one site of a fabric.
type spec struct {
	name, group, extra string
	counted            bool        // children and other members reach it through a counting proxy
	registry           bool        // its registry has its own process
	distribution       bool        // and is the distribution registry, which sends its own notifications
	silent             bool        // and sends no notifications
	data               string      // dataDir, if not the default
	keys               string      // more keys of the embedded registry, each after a comma
	hurried            bool        // its agent has short timeouts
	laid               func(*site) // called before the site is started
}

// start creates a fabric, starts all its processes, and stops them at the end of the test.
func start(t testing.TB, specs ...spec) map[string]*site {
	t.Helper()
	free := &addresses{t: t}
	sites := map[string]*site{}
	groups := map[string][]*site{}
	var order []*site
	for _, sp := range specs {
		s := &site{t: t, name: sp.name, group: sp.group, extra: sp.extra, keys: sp.keys, hurried: sp.hurried, dir: filepath.Join(t.TempDir(), sp.name), data: sp.data,
			reg: free.next(), fabric: free.next(), raft: free.next(), http: free.next(), log: &bytes.Buffer{}}
		if sp.counted {
			s.link = newProxy(t, s.fabric)
		}
		if sp.laid != nil {
			sp.laid(s)
		}
		sites[sp.name] = s
		groups[sp.group] = append(groups[sp.group], s)
		order = append(order, s)
	}
	for _, s := range order {
		s.members = groups[s.group]
		if i := strings.LastIndex(s.group, "/"); i >= 0 {
			for _, p := range groups[s.group[:i]] {
				s.parents = append(s.parents, p.advertised())
			}
		}
	}
	free.release()
	for i, sp := range specs {
		if s := order[i]; sp.registry {
			hook := s.http
			if sp.silent {
				hook = ""
			}
			s.own = startRegistry(t, s.reg, hook, sp.distribution)
			if !strings.Contains(s.extra, "registry:") { // otherwise the agent reaches it through something else
				s.extra += s.own.extra()
			}
		}
	}
	t.Cleanup(func() { // all at once, so that none waits for another
		var stopping sync.WaitGroup
		for _, s := range order {
			if s.cmd != nil {
				stopping.Go(s.stop)
			}
		}
		stopping.Wait()
	})
	for _, s := range order {
		s.start()
	}
	for _, s := range order {
		s.waitReady()
	}
	return sites
}

// prepareSite configures another site below a running one, without starting it.
func prepareSite(t testing.TB, parent *site, sp spec) *site {
	t.Helper()
	free := &addresses{t: t}
	s := &site{t: t, name: sp.name, group: sp.group, extra: sp.extra, hurried: sp.hurried, dir: filepath.Join(t.TempDir(), sp.name),
		reg: free.next(), fabric: free.next(), raft: free.next(), http: free.next(), log: &bytes.Buffer{}, parents: []string{parent.advertised()}}
	s.members = []*site{s}
	free.release()
	return s
}

func (s *site) advertised() string {
	if s.link != nil {
		return s.link.addr
	}
	return cmp.Or(s.gate, s.fabric)
}

// advertisedRaft returns the raft address that other members use.
func (s *site) advertisedRaft() string { return cmp.Or(s.raftGate, s.raft) }

// pid returns the process ID of the agent; 0: it was not started yet.
func (s *site) pid() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cmd == nil || s.cmd.Process == nil {
		return 0
	}
	return s.cmd.Process.Pid
}

func (s *site) config() string {
	b := &strings.Builder{}
	fmt.Fprintf(b, "site: %s\ngroup: %s\ndataDir: %s\nraft:\n  listen: %s\n  advertise: %s\n  members:\n", s.name, s.group, cmp.Or(s.data, s.dir), s.raft, s.advertisedRaft())
	for _, m := range s.members {
		fmt.Fprintf(b, "    %s: %s\n", m.name, m.advertisedRaft())
	}
	b.WriteString(s.raftKeys)
	fmt.Fprintf(b, "fabric:\n  listen: %s\n  advertise: %s\n  socket: %s\n", s.fabric, s.advertised(), filepath.Join(filepath.Dir(s.dir), "s"))
	if len(s.parents) > 0 {
		fmt.Fprintf(b, "  parents: [%s]\n", strings.Join(s.parents, ", "))
	}
	if len(s.fallback) > 0 {
		fmt.Fprintf(b, "  fallbackParents: [%s]\n", strings.Join(s.fallback, ", "))
	}
	if !strings.Contains(s.extra, "http:\n") {
		fmt.Fprintf(b, "http: {listen: \"%s\"}\n", s.http)
	}
	if !strings.Contains(s.extra, "registry:") {
		fmt.Fprintf(b, "registry: {type: embedded, listen: \"%s\"%s}\n", s.reg, s.keys)
	}
	b.WriteString(s.extra)
	return b.String()
}

func (s *site) start() {
	s.t.Helper()
	if err := os.MkdirAll(s.dir, 0o750); err != nil {
		s.t.Fatal(err)
	}
	file := filepath.Join(s.dir, "fanoutd.yaml")
	if err := os.WriteFile(file, []byte(s.config()), 0o600); err != nil {
		s.t.Fatal(err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cmd = exec.Command(cmp.Or(s.binary, filepath.Join(binaries, "fanoutd")), "--config", file,
		"--log-level", cmp.Or(s.logLevel, "debug"))
	s.cmd.Env = append([]string{"GOGC=400"}, os.Environ()...) // with many processes and small heaps, garbage collection took a tenth of all processor time
	s.cmd.Env = append(s.cmd.Env, s.env...)
	if s.hurried {
		s.cmd = hurriedAgent(s.t, file, s.cmd.Env)
	}
	s.cmd.Stderr = &lockedWriter{mu: &s.mu, w: s.log}
	s.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := s.cmd.Start(); err != nil {
		s.t.Fatal(err)
	}
}

type lockedWriter struct {
	mu *sync.Mutex
	w  io.Writer
}

func (l *lockedWriter) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.w.Write(p)
}

// kill ends the process at once, like a power failure.
func (s *site) kill() {
	s.killed = true
	_ = s.cmd.Process.Kill()
	_ = s.cmd.Wait()
}

// stop ends the process gracefully, and prints its log if the test has failed.
func (s *site) stop() {
	if s.cmd.ProcessState == nil {
		_ = s.cmd.Process.Signal(syscall.SIGTERM)
		done := make(chan struct{})
		go func() { _ = s.cmd.Wait(); close(done) }()
		t := time.NewTimer(15 * time.Second)
		defer t.Stop()
		select {
		case <-done:
		case <-t.C:
			s.t.Errorf("%s does not stop on SIGTERM", s.name)
			s.killed = true
			_ = s.cmd.Process.Signal(syscall.SIGQUIT) // makes it log what it waits for
			t.Reset(5 * time.Second)
			select {
			case <-done:
			case <-t.C:
				_ = s.cmd.Process.Kill()
				<-done
			}
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	log := s.log.Bytes()
	if !s.killed {
		checkLog(s.t, s.name, log)
	}
	if s.t.Failed() {
		if i := bytes.Index(log, []byte("\nSIGQUIT: ")); i >= 0 {
			s.t.Logf("what %s waits for:\n%s", s.name, log[i:])
			log = log[:i]
		}
		s.t.Logf("log of %s:\n%s", s.name, log[max(0, len(log)-8000):])
	}
}

func (s *site) waitReady() {
	s.t.Helper()
	eventually(s.t, s.name+" ready", func() error {
		resp, err := http.Get("http://" + s.http + "/readyz?verbose")
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		body, _ := io.ReadAll(resp.Body)
		if resp.StatusCode != http.StatusOK {
			return fmt.Errorf("%s", body)
		}
		return nil
	})
}

// cpuTime returns the processor time that the process has used.
func (s *site) cpuTime() time.Duration {
	stat, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(s.cmd.Process.Pid), "stat"))
	if err != nil {
		s.t.Fatal(err)
	}
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+2:]))
	var ticks int64
	for _, f := range fields[11:13] {
		n, err := strconv.ParseInt(f, 10, 64)
		if err != nil {
			s.t.Fatal(err)
		}
		ticks += n
	}
	return time.Duration(ticks) * (time.Second / 100)
}

// peakMemory returns the maximum resident memory of the process in bytes.
func (s *site) peakMemory() int64 { return s.memory("VmHWM") }

// memory returns a field of /proc/PID/status in bytes.
func (s *site) memory(field string) int64 {
	status, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(s.cmd.Process.Pid), "status"))
	if err != nil {
		s.t.Fatal(err)
	}
	for _, line := range strings.Split(string(status), "\n") {
		if kib, ok := strings.CutPrefix(line, field+":"); ok {
			n, err := strconv.ParseInt(strings.TrimSpace(strings.TrimSuffix(kib, "kB")), 10, 64)
			if err != nil {
				s.t.Fatal(err)
			}
			return n << 10
		}
	}
	s.t.Fatal("no " + field)
	return 0
}

// signal sends a signal to the agent.
func (s *site) signal(sig syscall.Signal) {
	s.t.Helper()
	if err := s.cmd.Process.Signal(sig); err != nil {
		s.t.Fatal(err)
	}
}

// hasLogged reports whether the log has a line with a message.
func (s *site) hasLogged(message string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return bytes.Contains(s.log.Bytes(), []byte(`"msg":"`+message+`"`))
}

// keepLog writes the agent's complete log to the directory of `go test -artifacts`.
func (s *site) keepLog() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := os.WriteFile(filepath.Join(s.t.ArtifactDir(), s.name+".log"), s.log.Bytes(), 0o600); err != nil {
		s.t.Error(err)
	}
}

// skewClock sets an agent's clock wrong.
func (s *site) skewClock(off time.Duration) {
	s.t.Helper()
	name := filepath.Join(s.dir, "clock")
	if err := os.WriteFile(name+".new", []byte(off.String()), 0o600); err != nil {
		s.t.Fatal(err)
	}
	if err := os.Rename(name+".new", name); err != nil {
		s.t.Fatal(err)
	}
}

// waitAlive waits until a site's process answers.
func (s *site) waitAlive() {
	s.t.Helper()
	eventually(s.t, s.name+" is alive", func() error {
		resp, err := http.Get("http://" + s.http + "/healthz")
		if err != nil {
			return err
		}
		return resp.Body.Close()
	})
}

// resubscribe restarts a site with another subscription.
func (s *site) resubscribe(patterns ...string) {
	s.t.Helper()
	s.stop()
	s.extra = fmt.Sprintf("subscribe: {repositories: [\"%s\"]}\n", strings.Join(patterns, `", "`))
	s.start()
	s.waitReady()
}

// lastPort is the port that was handed out last. The ports are below those that the kernel assigns by itself,
// and none is handed out again before all others were. So the port of a process that is about to start, or to
// restart, stays free, whatever else runs on the machine.
var lastPort atomic.Uint32

const (
	firstPort = 12000
	ports     = 20000
)

// addresses hands out loopback addresses, and keeps them reserved until all are chosen.
type addresses struct {
	t    testing.TB
	open []net.Listener
}

func (a *addresses) next() string {
	lastPort.CompareAndSwap(0, uint32(os.Getpid()*97%ports)) // another run of these tests starts at another port
	var err error
	for range 100 {
		var l net.Listener
		l, err = net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", firstPort+lastPort.Add(1)%ports))
		if err == nil {
			a.open = append(a.open, l)
			return l.Addr().String()
		}
	}
	a.t.Fatal(err)
	return ""
}

func (a *addresses) release() {
	for _, l := range a.open {
		_ = l.Close()
	}
}

func (l *generated) reader() io.Reader {
	return io.LimitReader(rand.NewChaCha8([32]byte{l.seed, byte(l.size >> 20)}), l.size)
}

// clockBound is the minimum difference between the times of two pushes that lets agents order them by time.
const clockBound = 2 * time.Second

// checkLog checks that each line of an agent's log is as docs/reference/telemetry.md says: JSON, with the keys that
// every line has, and no key twice. So a panic, or a library that does not use the log, fails the test.
func checkLog(t testing.TB, name string, log []byte) {
	t.Helper()
	for line := range bytes.Lines(log) {
		if err := checkLine(line); err != nil {
			t.Errorf("%s logged a line that is none (%v): %.2000s", name, err, line)
			return
		}
	}
}

func checkLine(line []byte) error {
	keys := map[string]bool{}
	dec := json.NewDecoder(bytes.NewReader(line))
	if tok, err := dec.Token(); err != nil || tok != json.Delim('{') {
		return errors.New("it is not a JSON object")
	}
	for dec.More() {
		tok, err := dec.Token()
		if err != nil {
			return err
		}
		key := tok.(string)
		if keys[key] {
			return fmt.Errorf("the key %q is there twice", key)
		}
		keys[key] = true
		var value json.RawMessage
		if err := dec.Decode(&value); err != nil {
			return fmt.Errorf("%s: %w", key, err)
		}
	}
	for _, key := range []string{"time", "level", "msg"} {
		if !keys[key] {
			return fmt.Errorf("it has no %q", key)
		}
	}
	return nil
}

// destroyGroup kills the agents of a group, removes everything except keep from their data directories, and starts
// them again. Registries with their own process are not affected.
func destroyGroup(keep string, sites ...*site) {
	for _, s := range sites {
		s.t.Helper()
		s.kill()
		entries, err := os.ReadDir(s.dir)
		if err != nil {
			s.t.Fatal(err)
		}
		for _, e := range entries {
			if e.Name() == keep {
				continue
			}
			if err := os.RemoveAll(filepath.Join(s.dir, e.Name())); err != nil {
				s.t.Fatal(err)
			}
		}
	}
	for _, s := range sites {
		s.start()
	}
	for _, s := range sites {
		s.waitReady()
	}
}

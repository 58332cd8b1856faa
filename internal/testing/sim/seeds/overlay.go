package main

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

var (
	//go:embed turns.go.txt
	turns string
	//go:embed pointers.go.txt
	pointers string
)

const mapsDir = "internal/runtime/maps/"

// Each edit replaces text that occurs once in a file of Go's standard library. $0 stands for that text.
var edits = []struct{ file, find, with string }{
	// One seeded generator serves select, timers, maps and math/rand.
	{"runtime/rand.go", "globalRand.state.Init(*seed)", "*seed = [32]byte{1}; $0"},
	{"runtime/rand.go", "func rand() uint64 {", "$0 if simDraws() { return simDraw(&sim.values) };"},
	// A new thread draws nothing.
	{"runtime/rand.go", "mp.cheaprand = uint32(rand())", "mp.cheaprand = uint32(bootstrapRand())"},
	{"runtime/rand.go", "mp.cheaprand64 = rand()", "mp.cheaprand64 = bootstrapRand()"},
	{"runtime/select.go", "j := cheaprandn(uint32(norder + 1))", "$0; if simDraws() { j = simChoice(uint32(norder + 1)) }"},
	{"runtime/time.go", "t.rand = cheaprand()", "$0; if sim.on { t.rand = uint32(simDraw(&sim.choices)) }"},
	// A select starts its timers in the order of its channels, which must not be that of their addresses.
	{"runtime/chan.go", "\n\tlock mutex", "$0; number uintptr"},
	{"runtime/chan.go", "c.elemtype = elem", "$0; c.number = atomic.Xadduintptr(&sim.channels, 1)"},
	{"runtime/select.go", "return uintptr(unsafe.Pointer(c))", "return c.number"},
	// Mutexes, pools, caches and the times of files depend neither on real time nor on the garbage collector.
	{"runtime/sema.go", "func internal_sync_nanotime() int64 {", "$0 if sim.on { return 1 };"},
	{"runtime/mgc.go", "if poolcleanup != nil {", "if poolcleanup != nil && !sim.on {"},
	{"crypto/tls/cache.go", "(*x509.Certificate, error) {", "$0 if true { return x509.ParseCertificate(der) };"},
	{"os/types_unix.go", "ModTime() time.Time {", "$0 if fs.modTime.Unix() > 1.5e9 { return time.Unix(1.5e9, 0) };"},
	// Goroutines take turns.
	{"runtime/synctest.go", "const synctestBaseTime =", "simStart(); $0"},
	{"runtime/chan.go", "func makechan(t *chantype, size int) *hchan {", "$0 simMake();"},
	{"runtime/synctest.go", "totalDelta := 0", "simStatus(gp, oldval, newval); $0"},
	{"runtime/proc.go", "if pp.schedtick%61 == 0 && !sched.runq.empty() {",
		"if gp := simNext(pp); gp != nil { return gp, false, false }; $0"},
	{"runtime/proc.go", "func handoffp(pp *p) {", "$0 if sim.n > 0 { startm(pp, false, false); return };"},
	// This one only saves time: page faults are slow on virtual machines.
	{"runtime/mem_linux.go", "if debug.disablethp != 0 {", "madvise(v, n, _MADV_HUGEPAGE); $0"},
	// Maps do not hash addresses.
	{mapsDir + "map.go", "PutSlot(typ *abi.MapType, key unsafe.Pointer) unsafe.Pointer {", "$0 simNumber(typ, key);"},
	{mapsDir + "runtime.go", "runtime_mapassign(typ *abi.MapType, m *Map, key unsafe.Pointer) unsafe.Pointer {",
		"$0 simNumber(typ, key);"},
	{mapsDir + "runtime_fast64.go", "fast64ptr(typ *abi.MapType, m *Map, key unsafe.Pointer) unsafe.Pointer {",
		"$0 simNumber(typ, abi.NoEscape(unsafe.Pointer(&key)));"},
	{mapsDir + "table.go", "package maps", "$0"}, // only for its calls of typ.Hasher
}

// withoutAddressHashes returns the text of a file with each call of a map's hash function replaced by that of simHash.
func withoutAddressHashes(file, text string) string {
	if !strings.HasPrefix(file, mapsDir) {
		return text
	}

	// The functions for keys of 8 bytes, which include pointers, have the hash function inline.
	if file == mapsDir+"runtime_fast64.go" {
		const inline = "if memHashAESImplemented && UseAeshash {"
		const key = "abi.NoEscape(unsafe.Pointer(&key))"
		text = strings.ReplaceAll(text, inline, "if true { hash = simHash(typ, "+key+", m.seed) } else "+inline)
	}
	return strings.ReplaceAll(text, "typ.Hasher(", "simHash(typ, ")
}

// writeOverlay writes edited copies of files of an installed Go to a directory, and returns the argument of -overlay.
func writeOverlay(goroot, dir string) (string, error) {
	files := map[string]string{"runtime/turns.go": turns, mapsDir + "pointers.go": pointers}
	for _, e := range edits {
		text, read := files[e.file]
		if !read {
			content, err := os.ReadFile(filepath.Join(goroot, "src", e.file))
			if err != nil {
				return "", err
			}
			text = withoutAddressHashes(e.file, string(content))
		}
		if n := strings.Count(text, e.find); n != 1 {
			return "", fmt.Errorf("%s has %q %d times, not once", e.file, e.find, n)
		}
		files[e.file] = strings.Replace(text, e.find, strings.ReplaceAll(e.with, "$0", e.find), 1)
	}
	replace := map[string]string{}
	for name, text := range files {
		path := filepath.Join(dir, strings.ReplaceAll(name, "/", "_"))
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			return "", err
		}
		replace[filepath.Join(goroot, "src", name)] = path
	}
	text, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	overlay := filepath.Join(dir, "overlay.json")
	return overlay, os.WriteFile(overlay, text, 0o600)
}

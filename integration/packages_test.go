package integration

import (
	"bytes"
	"compress/gzip"
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/validate"
)

// TestPackages_Long builds the packages and installs the one for Debian into an empty directory. Its programs, which find
// neither Go nor the sources, bring the packaged container image to three sites.
func TestPackages_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("builds static programs and packages")
	}
	if _, err := exec.LookPath("dpkg-deb"); err != nil {
		t.Skip("needs dpkg-deb")
	}
	t.Parallel()
	const version = "v1.4.0-rc.1"
	dist, root := filepath.Join(t.TempDir(), "dist"), t.TempDir()
	run := func(program string, args ...string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), program, args...)
		cmd.Dir = ".."
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s %s: %v\n%s", program, strings.Join(args, " "), err, out)
		}
		return string(out)
	}
	run("go", "run", "./internal/tools/pack", version, dist, "amd64", "arm64")
	checkPackages(t, dist)
	deb := filepath.Join(dist, "fanout_1.4.0.rc.1_"+runtime.GOARCH+".deb")
	run("dpkg-deb", "--extract", deb, root)
	for _, dir := range []string{"docs", "deploy/ansible", "deploy/helm"} {
		const linksToSource = `--ignore-matching-lines=/\(\.ci\|cmd\|integration\|internal\|pkg\|proto\)/`
		run("diff", "--recursive", linksToSource, dir, filepath.Join(root, "usr/share/doc/fanout", dir))
	}
	net, home := fmt.Sprintf("127.%d.%d", 1+rand.IntN(250), 1+rand.IntN(250)), t.TempDir()
	at := func(n int) *machine {
		return &machine{t: t, host: fmt.Sprintf("%s.%d", net, n), dir: t.TempDir(), installed: filepath.Join(root, "usr", "bin")}
	}
	hq, province, city := at(1), at(2), at(3)
	if _, err := hq.run(home, "fanoutctl", append([]string{"init", "--site", "hq-a"}, hq.flags()...)...); err != nil {
		t.Fatal(err)
	}
	hq.agent("--config", filepath.Join(hq.dir, "etc", "fanoutd.yaml"))
	for _, site := range []struct {
		*machine
		group, name string
	}{{province, "hq/gd", "gd-a"}, {city, "hq/gd/sz", "sz-a"}} {
		var line string
		eventually(t, "a token for "+site.name, func() (err error) {
			line, err = hq.run(home, "fanoutctl", "token", "create", "--group", site.group, "--site", site.name)
			return err
		})
		site.agent(append(strings.Fields(strings.TrimPrefix(line, "fanoutd ")), site.flags()...)...)
	}
	image, digest := packedImage(t, dist)
	ref := func(m *machine) name.Reference {
		r, err := name.ParseReference(m.host+":5000/app/fanout:1", name.Insecure)
		if err != nil {
			t.Fatal(err)
		}
		return r
	}
	if err := remote.WriteIndex(ref(hq), image); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the city has the image", func() error {
		got, err := remote.Head(ref(city))
		if err == nil && got.Digest != digest {
			err = errors.New(got.Digest.String())
		}
		return err
	})
	arrived, err := remote.Index(ref(city))
	if err != nil {
		t.Fatal(err)
	}
	if err := validate.Index(arrived); err != nil {
		t.Error(err)
	}

	if out, err := hq.run(home, "fanoutd", "--version"); err != nil || !strings.Contains(out, version) {
		t.Errorf("the version: %q, %v", out, err)
	}
	installed, err := os.ReadFile(filepath.Join(root, "usr", "share", "bash-completion", "completions", "fanoutctl"))
	if out, ferr := hq.run(home, "fanoutctl", "completion", "bash"); err != nil || ferr != nil || out != string(installed) {
		t.Errorf("the completions for bash: %v, %v, %d bytes of %d", err, ferr, len(installed), len(out))
	}
	if got := run("dpkg-deb", "--info", deb, "conffiles"); got != "/etc/fanout/fanoutd.sample.yaml\n" {
		t.Errorf("configuration files: %q", got)
	}

	if _, err := exec.LookPath("systemd-analyze"); err == nil { // also complains about what the directory lacks
		out, _ := exec.CommandContext(t.Context(), "systemd-analyze", "--root="+root, "verify", "fanoutd.service").CombinedOutput()
		for _, wrong := range []string{"ignoring", "Command fanoutd"} {
			if strings.Contains(string(out), wrong) {
				t.Errorf("the unit: %s", out)
			}
		}
	}

	again := filepath.Join(t.TempDir(), "dist")
	run("go", "run", "./internal/tools/pack", version, again, "amd64", "arm64")
	run("diff", filepath.Join(dist, "checksums.txt"), filepath.Join(again, "checksums.txt"))
}

// checkPackages opens the packages for both architectures. Those for Debian and Red Hat have the same programs, which run
// on that architecture.
func checkPackages(t *testing.T, dist string) {
	t.Helper()
	for _, c := range []struct {
		deb, rpm string
		machine  elf.Machine
	}{{"amd64", "x86_64", elf.EM_X86_64}, {"arm64", "aarch64", elf.EM_AARCH64}} {
		root := t.TempDir()
		deb := oneFile(t, filepath.Join(dist, "*_"+c.deb+".deb"))
		if out, err := exec.CommandContext(t.Context(), "dpkg-deb", "--extract", deb, root).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", deb, err, out)
		}
		arch, files := openRPM(t, oneFile(t, filepath.Join(dist, "*."+c.rpm+".rpm")))
		if arch != c.rpm {
			t.Errorf("the package for %s says that it is for %q", c.rpm, arch)
		}
		for _, program := range []string{"/usr/bin/fanoutd", "/usr/bin/fanoutctl"} {
			installed, err := os.ReadFile(filepath.Join(root, program))
			if err != nil {
				t.Fatal(err)
			}
			if !bytes.Equal(installed, files[program]) {
				t.Errorf("%s has %d bytes for Debian and %d for Red Hat on %s", program, len(installed), len(files[program]), c.rpm)
			}
			f, err := elf.NewFile(bytes.NewReader(installed))
			if err != nil {
				t.Fatalf("%s: %v", program, err)
			}
			if f.Machine != c.machine {
				t.Errorf("%s for %s is for %s", program, c.deb, f.Machine)
			}
		}
		for _, file := range []string{"/usr/lib/systemd/system/fanoutd.service", "/usr/lib/systemd/system/fanout-backup.service",
			"/usr/lib/systemd/system/fanout-backup.timer", "/etc/fanout/fanoutd.sample.yaml", "/usr/share/zsh/site-functions/_fanoutctl"} {
			if len(files[file]) == 0 {
				t.Errorf("the package for Red Hat on %s lacks %s", c.rpm, file)
			}
		}
	}
}

// openRPM returns the architecture and the files of a package for Red Hat. It has a lead of 96 bytes, a header with
// signatures, which is filled up to 8 bytes, the header with all properties, and a compressed cpio archive.
func openRPM(t *testing.T, path string) (arch string, files map[string][]byte) {
	t.Helper()
	const lead, entry, archTag = 96, 16, 1022
	rest, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.HasPrefix(rest, []byte("\xed\xab\xee\xdb")) {
		t.Fatalf("%s is no package", path)
	}
	rest = rest[lead:]
	for _, fill := range []int{8, 1} {
		if !bytes.HasPrefix(rest, []byte("\x8e\xad\xe8\x01")) {
			t.Fatalf("%s: a header is missing", path)
		}
		count, size := int(binary.BigEndian.Uint32(rest[8:])), int(binary.BigEndian.Uint32(rest[12:]))
		index, values := rest[entry:entry+entry*count], rest[entry+entry*count:][:size]
		for ; fill == 1 && len(index) > 0; index = index[entry:] {
			if binary.BigEndian.Uint32(index) == archTag {
				value, _, _ := bytes.Cut(values[binary.BigEndian.Uint32(index[8:]):], []byte{0})
				arch = string(value)
			}
		}
		rest = rest[(entry+entry*count+size+fill-1)/fill*fill:]
	}
	unpacked, err := gzip.NewReader(bytes.NewReader(rest))
	if err != nil {
		t.Fatalf("%s: %v", path, err)
	}
	archive, err := io.ReadAll(unpacked)
	if err != nil {
		t.Fatalf("%s: %v", path, err)
	}
	return arch, readCPIO(t, archive)
}

// readCPIO returns the files of an archive. Each has a head of 13 hexadecimal numbers, its name and its content, both
// filled up to 4 bytes.
func readCPIO(t *testing.T, archive []byte) map[string][]byte {
	t.Helper()
	const head = 110
	files := map[string][]byte{}
	for len(archive) > head {
		number := func(i int) int {
			n, err := strconv.ParseUint(string(archive[6+8*i:][:8]), 16, 32)
			if err != nil {
				t.Fatalf("an archive: %v", err)
			}
			return int(n)
		}
		size, begin := number(6), (head+number(11)+3)/4*4
		name := string(archive[head : head+number(11)-1])
		if name == "TRAILER!!!" {
			return files
		}
		files[strings.TrimPrefix(name, ".")] = archive[begin : begin+size]
		archive = archive[(begin+size+3)/4*4:]
	}
	t.Fatal("an archive has no end")
	return nil
}

// packedImage returns the container image for all platforms.
func packedImage(t *testing.T, dist string) (v1.ImageIndex, v1.Hash) {
	t.Helper()
	all, err := layout.ImageIndexFromPath(filepath.Join(dist, "image"))
	if err != nil {
		t.Fatal(err)
	}
	content, err := all.IndexManifest()
	if err != nil || len(content.Manifests) != 1 {
		t.Fatalf("the layout has %v, %v; want one image", content, err)
	}
	image, err := all.ImageIndex(content.Manifests[0].Digest)
	if err != nil {
		t.Fatal(err)
	}
	return image, content.Manifests[0].Digest
}

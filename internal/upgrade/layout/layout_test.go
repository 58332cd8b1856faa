package layout

import (
	"crypto/ed25519"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/fanout-io/fanout/internal/upgrade"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newLayout writes a build of two platforms. The content of each program is the name of its platform.
func newLayout(t testing.TB) string {
	t.Helper()
	programs := map[string]string{}
	for _, platform := range []string{"linux/amd64", "linux/arm64"} {
		programs[platform] = filepath.Join(t.TempDir(), "fanoutd")
		must(t, os.WriteFile(programs[platform], []byte(platform), 0o755))
	}

	dir := filepath.Join(t.TempDir(), "upgrade")
	must(t, Write(dir, "1.2.3", programs))
	return dir
}

// contents returns the content of each file below a directory.
func contents(t *testing.T, dir string) map[string]string {
	t.Helper()
	all := map[string]string{}
	must(t, fs.WalkDir(os.DirFS(dir), ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		data, err := os.ReadFile(filepath.Join(dir, path))
		all[path] = string(data)
		return err
	}))
	return all
}

func TestWrite(t *testing.T) {
	dir := newLayout(t)
	build, err := Read(dir)
	must(t, err)

	if build.Version != "1.2.3" || build.Programs["linux/arm64"] != upgrade.ProgramOf([]byte("linux/arm64")) {
		t.Errorf("the statement is %+v", build.Statement)
	}
	if !maps.Equal(contents(t, dir), contents(t, newLayout(t))) {
		t.Error("the same programs give another layout")
	}
}

func TestSave(t *testing.T) {
	dir := newLayout(t)
	unsigned := contents(t, dir)
	public, private, err := ed25519.GenerateKey(nil)
	must(t, err)

	build, err := Read(dir)
	must(t, err)
	must(t, build.Sign(private))
	must(t, Save(dir, build))
	must(t, Save(dir, build))

	build, err = Read(dir)
	must(t, err)
	must(t, build.Verify(upgrade.Keys{public}))
	if signed := contents(t, dir); len(signed) != len(unsigned) {
		t.Errorf("the layout had %d files, and has %d now", len(unsigned), len(signed))
	}
}

func TestRead_Refuses(t *testing.T) {
	dir := newLayout(t)
	entry, err := readIndex(dir)
	must(t, err)
	program := BlobPath("", upgrade.ProgramOf([]byte("linux/arm64")).Digest)
	manifest := BlobPath("", entry.Digest.String())
	image := strings.Replace(contents(t, dir)[v1.ImageIndexFile], v1.MediaTypeImageManifest, v1.MediaTypeImageIndex, 1)

	// An empty content removes the file.
	tests := []struct{ name, file, content, want string }{
		{"changed program", program, "linux/arm65", `"linux/arm64" is not intact`},
		{"longer program", program, "linux/arm64+", "was changed"},
		{"missing program", program, "", `"linux/arm64" is not intact`},
		{"changed manifest", manifest, "{}", "was changed"},
		{"missing manifest", manifest, "", "manifest can't be read"},
		{"missing index", v1.ImageIndexFile, "", "make package"},
		{"container image", v1.ImageIndexFile, image, "make package"},
		{"damaged index", v1.ImageIndexFile, "{", "is damaged"},
		{"two manifests", v1.ImageIndexFile, `{"manifests":[{},{}]}`, "2 manifests"},
		{"path as digest", v1.ImageIndexFile, `{"manifests":[{"digest":"sha256:../../oci-layout"}]}`, "no valid SHA-256"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			dir := newLayout(t)
			path := filepath.Join(dir, test.file)
			must(t, os.Remove(path))
			if test.content != "" {
				must(t, os.WriteFile(path, []byte(test.content), 0o644))
			}

			if _, err := Read(dir); err == nil || !strings.Contains(err.Error(), test.want) {
				t.Errorf("got %v, want %q", err, test.want)
			}
		})
	}
}

func FuzzRead(f *testing.F) {
	dir := newLayout(f)
	path := filepath.Join(dir, v1.ImageIndexFile)
	valid, err := os.ReadFile(path)
	must(f, err)
	f.Add(valid)

	f.Fuzz(func(t *testing.T, index []byte) {
		must(t, os.WriteFile(path, index, 0o644))
		if build, err := Read(dir); err == nil && build.Version != "1.2.3" {
			t.Errorf("the index leads to version %q", build.Version)
		}
	})
}

package upgrade

import (
	"bytes"
	"reflect"
	"slices"
	"testing"

	"github.com/fanout-io/fanout/internal/names/digests"
)

// buildSignedBy returns a build for two platforms, with the signatures of some results of signingKey.
func buildSignedBy(t testing.TB, signers ...int) *Build {
	t.Helper()
	b, err := NewBuild(Statement{Version: "1.2.3", Programs: map[string]Program{
		"linux/amd64": ProgramOf([]byte("amd64")),
		"linux/arm64": ProgramOf([]byte("arm64")),
	}})
	requireRefusal(t, err, "")

	for _, number := range signers {
		requireRefusal(t, b.Sign(signingKey(number)), "")
	}
	return b
}

func manifestOf(t testing.TB, b *Build) []byte {
	t.Helper()
	content, _, err := b.Manifest()
	requireRefusal(t, err, "")
	return content
}

// throughManifest returns a build as a machine receives it.
func throughManifest(t *testing.T, b *Build) *Build {
	t.Helper()
	parsed, err := ParseBuild(manifestOf(t, b))
	requireRefusal(t, err, "")
	return parsed
}

func TestProgramFor(t *testing.T) {
	b := throughManifest(t, buildSignedBy(t, 1))
	program, err := b.ProgramFor("linux/arm64", publicKeys(1))
	if err != nil || program != ProgramOf([]byte("arm64")) || b.Version != "1.2.3" {
		t.Errorf("got %+v of version %s, %v", program, b.Version, err)
	}

	_, err = b.ProgramFor("linux/riscv64", publicKeys(1))
	requireRefusal(t, err, "no program for linux/riscv64")
	_, err = b.ProgramFor("linux/arm64", publicKeys(2))
	requireRefusal(t, err, "which is not in")
	_, err = throughManifest(t, buildSignedBy(t)).ProgramFor("linux/arm64", publicKeys(1))
	requireRefusal(t, err, "not signed")
}

func TestNewBuild_Refuses(t *testing.T) {
	valid := ProgramOf([]byte("program"))
	sha512, _ := digests.SHA512Names([]byte("program"))
	tests := []struct {
		version string
		program Program
		want    string
	}{
		{"v1.2.3", valid, "not a version"},
		{"", valid, "not a version"},
		{"1.2.3", Program{Digest: "sha256:../x", Size: 1}, "no valid digest"},
		{"1.2.3", Program{Digest: sha512, Size: 1}, "no valid digest"},
		{"1.2.3", Program{Digest: valid.Digest}, "no valid digest and size"},
		{"1.2.3", Program{Digest: valid.Digest, Size: maxProgramSize + 1}, "no valid digest and size"},
	}
	for _, test := range tests {
		_, err := NewBuild(Statement{Version: test.version, Programs: map[string]Program{"linux/amd64": test.program}})
		requireRefusal(t, err, test.want)
	}
}

func TestParseBuild_ChangedLayer(t *testing.T) {
	content := manifestOf(t, buildSignedBy(t, 1))
	signed, other := ProgramOf([]byte("arm64")), ProgramOf([]byte("other"))

	_, err := ParseBuild(bytes.Replace(content, []byte(signed.Digest), []byte(other.Digest), 1))
	requireRefusal(t, err, "its program for linux/arm64 was changed")
	_, err = ParseBuild(bytes.Replace(content, []byte(`"size":5}`), []byte(`"size":6}`), 1))
	requireRefusal(t, err, "its program for linux/amd64 was changed")
}

// TestParseBuild_UnsignedFields checks that the version comes from the statement, and that a newer version of fanout
// may add fields.
func TestParseBuild_UnsignedFields(t *testing.T) {
	content := manifestOf(t, buildSignedBy(t, 1))
	b, err := ParseBuild(bytes.Replace(content, []byte(`"1.2.3"`), []byte(`"9.9.9","new":"field"`), 1))
	requireRefusal(t, err, "")
	if b.Version != "1.2.3" {
		t.Errorf("the version is %s", b.Version)
	}
}

func TestParseBuild_Refuses(t *testing.T) {
	otherType := buildSignedBy(t)
	otherType.Envelope.PayloadType = endorsementType
	for _, content := range []string{"", "null", `{"schemaVersion":2,"layers":[]}`, string(manifestOf(t, otherType))} {
		_, err := ParseBuild([]byte(content))
		requireRefusal(t, err, ErrNoBuild.Error())
	}

	oversized := buildSignedBy(t, 1)
	oversized.Envelope.Signatures = slices.Repeat(oversized.Envelope.Signatures, maxKeys+1)
	_, err := ParseBuild(manifestOf(t, oversized))
	requireRefusal(t, err, "more than 16")
}

func FuzzParseBuild(f *testing.F) {
	signed := buildSignedBy(f, 2)
	addEndorsement(f, signed, 1, 2)
	f.Add(manifestOf(f, signed))
	f.Add(manifestOf(f, buildSignedBy(f)))
	installed := publicKeys(1)

	f.Fuzz(func(t *testing.T, content []byte) {
		b, err := ParseBuild(content)
		if err != nil {
			return
		}
		if b.Verify(installed) == nil && !reflect.DeepEqual(b.Statement, signed.Statement) {
			t.Errorf("nobody has signed %+v", b.Statement)
		}
		if again := throughManifest(t, b); !reflect.DeepEqual(again.Statement, b.Statement) {
			t.Errorf("%+v becomes %+v", b.Statement, again.Statement)
		}
	})
}

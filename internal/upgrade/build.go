package upgrade

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/fanout-io/fanout/internal/names/digests"
)

// A build is an OCI artifact with one manifest. Its config is the Statement, and its layers are the programs, one
// for each platform. A layer is the plain program, so that a machine's own program is a base for a delta. The
// signatures are an annotation, so they arrive with the manifest, before any blob.
//
// Packages that are years old must be able to start a build. So fields may be added here, but none may change.
const (
	programType      = "application/vnd.fanout.upgrade.program.v1"
	signedAnnotation = "io.github.fanout.upgrade.signed"

	// maxProgramSize bounds the disk space that a build can claim.
	maxProgramSize = 512 << 20
)

// ErrNoBuild means that a manifest is something other than a build, such as the container image.
var ErrNoBuild = errors.New("it is not a build for upgrades, which 'make package' writes to dist/upgrade")

// Statement is what a release engineer signs.
type Statement struct {
	Version string `json:"version"`
	// Programs has the program fanoutd of each platform, such as "linux/amd64".
	Programs map[string]Program `json:"programs"`
}

// Program identifies the file of a program.
type Program struct {
	Digest string `json:"digest"`
	Size   int64  `json:"size"`
}

// Build is a version of fanout for upgrades. Its Statement is not to be trusted before Verify has succeeded.
type Build struct {
	Statement
	Signed
}

// NewBuild returns the unsigned build for a statement.
func NewBuild(statement Statement) (*Build, error) {
	payload, err := json.Marshal(statement)
	if err != nil {
		return nil, err
	}
	return open(Signed{Envelope: newEnvelope(statementType, payload)})
}

// open decodes the statement in an envelope, and checks its form.
func open(signed Signed) (*Build, error) {
	if err := signed.checkSize(); err != nil {
		return nil, err
	}
	if signed.Envelope.PayloadType != statementType {
		return nil, ErrNoBuild
	}

	b := &Build{Signed: signed}
	payload, err := signed.Envelope.DecodeB64Payload()
	if err != nil || json.Unmarshal(payload, &b.Statement) != nil || len(b.Programs) == 0 {
		return nil, ErrNoBuild
	}

	if err := CheckVersion(b.Version); err != nil {
		return nil, err
	}
	for platform, program := range b.Programs {
		isValid := digests.Valid(program.Digest) && !digests.IsSHA512(program.Digest)
		if !isValid || program.Size <= 0 || program.Size > maxProgramSize {
			return nil, fmt.Errorf("its program for %.40q has no valid digest and size", platform)
		}
	}
	return b, nil
}

type manifest struct {
	SchemaVersion int               `json:"schemaVersion"`
	MediaType     string            `json:"mediaType"`
	Config        descriptor        `json:"config"`
	Layers        []descriptor      `json:"layers"`
	Annotations   map[string]string `json:"annotations"`
}

type descriptor struct {
	MediaType string `json:"mediaType"`
	Program
}

// Manifest returns the manifest of the build, and the blob of its config.
func (b *Build) Manifest() (content, config []byte, err error) {
	config, err = b.Envelope.DecodeB64Payload()
	if err != nil {
		return nil, nil, err
	}
	signed, err := json.Marshal(b.Signed)
	if err != nil {
		return nil, nil, err
	}

	m := manifest{
		SchemaVersion: 2,
		MediaType:     v1.MediaTypeImageManifest,
		Config:        descriptor{statementType, ProgramOf(config)},
		Annotations:   map[string]string{signedAnnotation: string(signed), v1.AnnotationVersion: b.Version},
	}
	for _, platform := range slices.Sorted(maps.Keys(b.Programs)) {
		m.Layers = append(m.Layers, descriptor{programType, b.Programs[platform]})
	}
	content, err = json.Marshal(m)
	return content, config, err
}

// ProgramOf returns the digest and the size of a file's content.
func ProgramOf(content []byte) Program {
	return Program{Digest: digests.Of(content, "" /* SHA-256 */), Size: int64(len(content))}
}

// ParseBuild parses the manifest of a build. It verifies no signature.
func ParseBuild(content []byte) (*Build, error) {
	var m manifest
	var signed Signed
	if json.Unmarshal(content, &m) != nil || json.Unmarshal([]byte(m.Annotations[signedAnnotation]), &signed) != nil {
		return nil, ErrNoBuild
	}
	b, err := open(signed)
	if err != nil {
		return nil, err
	}

	// Only the layers of a manifest can travel.
	for _, platform := range slices.Sorted(maps.Keys(b.Programs)) {
		isProgram := func(layer descriptor) bool { return layer.Program == b.Programs[platform] }
		if !slices.ContainsFunc(m.Layers, isProgram) {
			return nil, fmt.Errorf("its program for %.40s was changed, or was compressed by the tool that pushed it", platform)
		}
	}
	return b, nil
}

// ProgramFor verifies the build, and returns its program for a platform.
func (b *Build) ProgramFor(platform string, installed Keys) (Program, error) {
	if err := b.Verify(installed); err != nil {
		return Program{}, err
	}
	program, ok := b.Programs[platform]
	if !ok {
		return Program{}, fmt.Errorf("it has no program for %s", platform)
	}
	return program, nil
}

package plan

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"regexp"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// MaxNotes is the largest size of a release's notes, in bytes.
const MaxNotes = 8 << 10

// Release is a release file. It lists the refs that make up one version of a product, and that move together.
type Release struct {
	Name, Version, Notes string
	// Refs are the images, as REPOSITORY:TAG or REPOSITORY:TAG@DIGEST. REPOSITORY can be a pattern, and such a
	// ref has no digest.
	Refs []string

	// As is the tag that the sites move to the images. For example, with "stable", the ref prod/web:2.4.0
	// moves prod/web:stable. If it is empty, the sites move the tag of each ref.
	As string

	// StoredPlan is the name of a plan that headquarters keeps, and Plan is a plan that is written in the
	// file. At most one of them is set.
	StoredPlan string
	Plan       *Plan

	// Sum is the SHA-256 of the file in hex. It does not depend on the line endings, since git may change
	// them.
	Sum string
}

var versionPattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._+-]{0,127}$`)

// ParseRelease reads a release file. name is the name of the file in errors, which have the same form as the
// errors of Parse.
func ParseRelease(name string, data []byte, zones Zones) (*Release, error) {
	src := &source{name: name}
	doc, ok := src.document(data, "write a release", "keep one release per file")
	if !ok {
		return nil, src.err()
	}

	sum := sha256.Sum256(bytes.ReplaceAll(src.text, []byte("\r\n"), []byte("\n")))
	r := &Release{Sum: hex.EncodeToString(sum[:])}
	var spec value
	if r.Name, spec, ok = doc.header("Release"); ok {
		r.read(spec, zones)
	}

	if err := src.err(); err != nil {
		return nil, err
	}
	return r, nil
}

// read reads the spec of a release file into r.
func (r *Release) read(spec value, zones Zones) {
	o, ok := spec.object("version", "refs", "as", "plan", "notes")
	if !ok {
		return
	}

	if v, found := o.require("version", "write that of the product, such as 2.4.0"); found {
		r.Version = v.productVersion()
	}
	if v, found := o.get("as"); found {
		r.As = v.tag()
	}
	if v, found := o.get("notes"); found {
		r.Notes = v.notes()
	}

	// The plan is either written out, or is the name of a stored plan.
	if v, found := o.get("plan"); found {
		if v.node.Kind == yaml.MappingNode {
			r.Plan = &Plan{Name: r.Name, file: v.src.name}
			r.Plan.read(v, zones)
		} else {
			r.StoredPlan = v.name()
		}
	}

	const fix = "write images such as [prod/web:2.4.0, 'prod/api-*:2.4.0']"
	if v, found := o.require("refs", fix); found {
		r.readRefs(v.texts(maxEntries, fix))
	}
}

// productVersion reads the version of a release. It returns "" if the version is invalid.
func (v value) productVersion() string {
	s, ok := v.text()
	if ok && !versionPattern.MatchString(s) {
		v.fail("%s is not a valid version; use at most 128 letters, digits and '.', '_', '+', '-'", quote(s))
		return ""
	}
	return s
}

// tag reads a tag. It returns "" if the tag is invalid.
func (v value) tag() string {
	s, ok := v.text()
	if ok && !validTag(s) {
		v.fail("%s is not a valid tag; write one such as stable", quote(s))
		return ""
	}
	return s
}

// readRefs reads the entries of the list refs into r, whose Version and As must already be set.
//
// Two entries must not move the same ref. For example, with As "stable", web:1 and web:2 would both move
// web:stable.
func (r *Release) readRefs(items []value) {
	movedRefLines := map[string]int{}
	for _, item := range items {
		ref := item.ref(r.Version)
		r.Refs = append(r.Refs, ref)
		if ref == "" { // an invalid ref already has its error
			continue
		}

		listedRef, _, _ := strings.Cut(ref, "@")
		movedRef := r.movedRef(listedRef)
		if line, twice := movedRefLines[movedRef]; twice {
			if movedRef == listedRef {
				item.fail("%s is already listed in line %d; remove one of them", listedRef, line)
			} else {
				item.fail("line %d has another image for %s; remove one of them", line, movedRef)
			}
		}
		movedRefLines[movedRef] = item.line
	}
}

// movedRef returns the REPOSITORY:TAG that the sites move for a listed one. A pattern is returned unchanged,
// since its repositories are not known yet.
func (r *Release) movedRef(listedRef string) string {
	repository, _, _ := cutTag(listedRef)
	if r.As == "" || IsPattern(repository) {
		return listedRef
	}
	return repository + ":" + r.As
}

// ref reads an image of a release, and returns it as REPOSITORY:TAG or REPOSITORY:TAG@DIGEST. An image without
// a tag gets the release's version as its tag. ref returns "" if the image is invalid.
func (v value) ref(version string) string {
	name, digest, hasDigest := strings.Cut(v.node.Value, "@")
	// A colon before the first slash can only be that of a port, as in registry:5000/web.
	if host, rest, nested := strings.Cut(name, "/"); nested && strings.Contains(host, ":") {
		v.fail("%s begins with the host of a registry; write %s", quote(name), rest)
		return ""
	}

	tagged, ok := v.withDefaultTag(name, version)
	if !ok {
		return ""
	}

	repository, tag, _ := cutTag(tagged)
	if IsPattern(repository) {
		if valid := v.checkPatternRef(repository, tag, hasDigest); !valid {
			return ""
		}
		return tagged
	}

	err := catalog.Ref{Repository: repository, Tag: tag}.Validate()
	var refusal *catalog.Refusal
	if errors.As(err, &refusal) {
		v.fail("%s; write REPOSITORY:TAG", refusal.Message)
		return ""
	}

	if !hasDigest {
		return tagged
	}
	if !catalog.ValidDigest(digest) {
		v.fail("%s is not a digest; write sha256: and 64 hexadecimal digits", quote(digest))
		return ""
	}
	return tagged + "@" + digest
}

// withDefaultTag returns the name of an image as REPOSITORY:TAG. If name has no tag, version becomes its tag.
// ok is false if version can't be a tag.
func (v value) withDefaultTag(name, version string) (tagged string, ok bool) {
	lastPart := name[strings.LastIndexByte(name, '/')+1:]
	hasTag := strings.Contains(lastPart, ":")
	switch {
	case hasTag:
		return name, true
	case version == "": // the missing or invalid version already has its error
		return "", false
	case !validTag(version):
		v.fail("%s has no tag, and the version %s can't be one; write REPOSITORY:TAG", quote(name), quote(version))
		return "", false
	}
	return name + ":" + version, true
}

// checkPatternRef reports whether an image whose repository is a pattern is valid, and adds an error if not.
func (v value) checkPatternRef(repository, tag string, hasDigest bool) (valid bool) {
	if hasDigest {
		v.fail("%s is a pattern, and a digest belongs to one image; remove one of them", quote(repository))
		return false
	}
	if err := pattern.CheckSyntax(repository); err != nil {
		v.fail("%v; in a pattern, * matches one part of a name and ** any number", err)
		return false
	}
	if err := pattern.Repositories.Check(repository); err != nil {
		v.fail("%v", err)
		return false
	}
	if !validTag(tag) {
		v.fail("%s is not a valid tag; patterns are for repositories only", quote(tag))
		return false
	}
	return true
}

// IsPattern reports whether s is a pattern of repositories or groups, and not a name.
func IsPattern(s string) bool { return isPattern(s) }

// cutTag splits REPOSITORY:TAG at its last colon. ok is false if there is no colon.
func cutTag(ref string) (repository, tag string, ok bool) {
	i := strings.LastIndexByte(ref, ':')
	if i < 0 {
		return ref, "", false
	}
	return ref[:i], ref[i+1:], true
}

// validTag reports whether s is a valid tag. The repository in the check is only a placeholder.
func validTag(s string) bool { return catalog.Ref{Repository: "a", Tag: s}.Validate() == nil }

// notes reads the notes of a release, which may have several lines. It returns "" if they are invalid.
func (v value) notes() string {
	switch {
	case !isString(v.node):
		v.fail("%s is not a string; write one, in quotes if necessary", v.display())
	case len(v.node.Value) > MaxNotes:
		v.fail("has %d bytes; at most %d are allowed", len(v.node.Value), MaxNotes)
	default:
		return strings.TrimSpace(v.node.Value)
	}
	return ""
}

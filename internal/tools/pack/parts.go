package main

import (
	"bytes"
	"debug/buildinfo"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/google/licensecheck"
)

// authoritiesModule has the certificates in the container image.
const authoritiesModule = "golang.org/x/crypto/x509roots/fallback"

// unknown is what a list of parts says of what nobody knows.
const unknown = "NOASSERTION"

// sourceNotice says how to get the source of the parts. The Mozilla Public License requires that.
const sourceNotice = `It contains the parts below, without changes. The source code of each is available under its license. That includes
the parts under the Mozilla Public License (MPL-2.0). To get it, run "go mod download -json MODULE@VERSION" with the
name and the version of the part. The source code of stdlib is at https://go.dev/dl/.`

var (
	// licenseFile matches the names of files with the license of a module's code, noticeFile those of what to pass on, too.
	licenseFile = regexp.MustCompile(`(?i)^(licen[cs]e|copying)(\.(md|txt|libyaml)|_list)?$`)
	noticeFile  = regexp.MustCompile(`(?i)^(notice|patents)(\.(md|txt))?$`)
)

// part is a module that the programs contain.
type part struct {
	module, version string
	license         string // as SPDX names it
	text            []byte // of its licenses and notices
}

// parts writes which modules the programs contain, with their licenses.
func (r release) parts() error {
	found, err := r.modules()
	if err != nil {
		return err
	}
	own, err := os.ReadFile("LICENSE")
	if err != nil {
		return err
	}
	var text bytes.Buffer
	fmt.Fprintf(&text, "fanout is free software:\n\n%s\n\n%s\n", bytes.TrimRight(own, "\n"), sourceNotice)
	for _, p := range found {
		fmt.Fprintf(&text, "\n\n---- %s %s: %s\n\n%s\n", p.module, p.version, p.license, p.text)
	}
	if err := os.WriteFile(filepath.Join(r.dir, "licenses.txt"), text.Bytes(), 0o644); err != nil {
		return err
	}
	list, err := json.MarshalIndent(r.spdx(found), "", " ")
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(r.dir, "fanout.spdx.json"), append(list, '\n'), 0o644)
}

// modules returns what the programs were built from, as they say themselves, and the certificates of the image.
func (r release) modules() ([]part, error) {
	versions, toolchain := map[string]string{}, ""
	var programs []string
	for _, arch := range r.archs {
		programs = append(programs, filepath.Join(r.programs(arch), "fanoutd"), filepath.Join(r.programs(arch), "fanoutctl"))
	}
	for _, c := range r.clients {
		programs = append(programs, r.clientProgram(c))
	}
	for _, program := range programs {
		info, err := buildinfo.ReadFile(program)
		if err != nil {
			return nil, err
		}
		toolchain = strings.TrimPrefix(info.GoVersion, "go")
		for _, m := range info.Deps {
			versions[m.Path] = m.Version
		}
	}
	if self, ok := debug.ReadBuildInfo(); ok {
		for _, m := range self.Deps {
			if m.Path == authoritiesModule {
				versions[m.Path] = m.Version
			}
		}
	}
	names := slices.Sorted(maps.Keys(versions))
	dirs, err := run([]string{"GOFLAGS="}, goCommand(), append([]string{"list", "-m", "-f", "{{.Path}}\t{{.Dir}}"}, names...)...)
	if err != nil {
		return nil, err
	}
	root, err := run(nil, goCommand(), "env", "GOROOT")
	if err != nil {
		return nil, err
	}
	// Scanners for vulnerabilities know Go's library only by this name.
	std := part{module: "stdlib", version: toolchain}
	if err := std.read(strings.TrimSpace(string(root))); err != nil {
		return nil, err
	}
	linked, err := r.linkedDirs()
	if err != nil {
		return nil, err
	}
	out := []part{std}
	for line := range strings.Lines(string(dirs)) {
		name, dir, _ := strings.Cut(strings.TrimSpace(line), "\t")
		p := part{module: name, version: versions[name]}
		if err := p.read(append([]string{dir}, linked[name]...)...); err != nil {
			return nil, err
		}
		out = append(out, p)
	}
	return out, nil
}

// linkedDirs returns, for each module, the subdirectories that have or lead to code of the programs. Code that a
// module has copied from elsewhere has its license there.
func (r release) linkedDirs() (map[string][]string, error) {
	programs := map[client]string{}
	for _, c := range r.clients {
		programs[c] = "./cmd/fanoutctl"
	}
	for _, arch := range r.archs {
		programs[client{"linux", arch}] = "./cmd/..."
	}
	linked := map[string][]string{}
	for platform, packages := range programs {
		list, err := run(buildEnv(platform.system, platform.arch), goCommand(), "list", "-buildvcs=false", "-deps",
			"-f", "{{if .Module}}{{.Module.Path}}\t{{.Module.Dir}}\t{{.Dir}}{{end}}", packages)
		if err != nil {
			return nil, err
		}
		for line := range strings.Lines(string(list)) {
			module, dirs, _ := strings.Cut(strings.TrimSpace(line), "\t")
			root, dir, _ := strings.Cut(dirs, "\t")
			for ; len(dir) > len(root); dir = filepath.Dir(dir) {
				linked[module] = append(linked[module], dir)
			}
		}
	}
	for module, dirs := range linked {
		slices.Sort(dirs)
		linked[module] = slices.Compact(dirs)
	}
	return linked, nil
}

// read reads the licenses of a module from its directories.
func (p *part) read(dirs ...string) error {
	var files []string
	for _, dir := range dirs {
		entries, err := os.ReadDir(dir)
		if err != nil {
			return fmt.Errorf("reading the license of %s: %w", p.module, err)
		}
		for _, entry := range entries {
			if !entry.IsDir() {
				files = append(files, filepath.Join(dir, entry.Name()))
			}
		}
	}
	ids := map[string]bool{}
	for _, file := range files {
		license := licenseFile.MatchString(filepath.Base(file))
		if !license && !noticeFile.MatchString(filepath.Base(file)) {
			continue
		}
		text, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		p.text = append(append(p.text, bytes.TrimSpace(text)...), "\n\n"...)
		if license {
			for _, m := range licensecheck.Scan(text).Match {
				ids[m.ID] = true
			}
		}
	}
	p.text = bytes.TrimSpace(p.text)
	p.license = unknown
	if len(ids) > 0 {
		p.license = strings.Join(slices.Sorted(maps.Keys(ids)), " AND ")
	}
	return nil
}

// Types of an SPDX 2.3 document, as far as it needs them.
type (
	spdxDocument struct {
		Version       string             `json:"spdxVersion"`
		DataLicense   string             `json:"dataLicense"`
		ID            string             `json:"SPDXID"`
		Name          string             `json:"name"`
		Namespace     string             `json:"documentNamespace"`
		Creation      spdxCreation       `json:"creationInfo"`
		Packages      []spdxPackage      `json:"packages"`
		Relationships []spdxRelationship `json:"relationships"`
	}
	spdxCreation struct {
		Created  string   `json:"created"`
		Creators []string `json:"creators"`
	}
	spdxPackage struct {
		ID               string          `json:"SPDXID"`
		Name             string          `json:"name"`
		Version          string          `json:"versionInfo"`
		Location         string          `json:"downloadLocation"`
		FilesAnalyzed    bool            `json:"filesAnalyzed"`
		LicenseConcluded string          `json:"licenseConcluded"`
		LicenseDeclared  string          `json:"licenseDeclared"`
		Copyright        string          `json:"copyrightText"`
		References       []spdxReference `json:"externalRefs"`
	}
	spdxReference struct {
		Category string `json:"referenceCategory"`
		Type     string `json:"referenceType"`
		Locator  string `json:"referenceLocator"`
	}
	spdxRelationship struct {
		From string `json:"spdxElementId"`
		Type string `json:"relationshipType"`
		To   string `json:"relatedSpdxElement"`
	}
)

// spdx returns the list of parts.
func (r release) spdx(parts []part) spdxDocument {
	const document, own = "SPDXRef-DOCUMENT", "SPDXRef-fanout"
	entry := func(id string, p part) spdxPackage {
		return spdxPackage{ID: id, Name: p.module, Version: p.version, Location: unknown, LicenseConcluded: unknown,
			LicenseDeclared: p.license, Copyright: unknown,
			References: []spdxReference{{"PACKAGE-MANAGER", "purl", "pkg:golang/" + p.module + "@" + p.version}}}
	}
	doc := spdxDocument{
		Version: "SPDX-2.3", DataLicense: "CC0-1.0", ID: document, Name: "fanout " + r.version,
		Namespace: "https://github.com/fanout-io/fanout/spdx/" + r.version,
		Creation:  spdxCreation{Created: r.time.Format("2006-01-02T15:04:05Z"), Creators: []string{"Organization: fanout"}},
		Packages:  []spdxPackage{entry(own, part{module: "github.com/fanout-io/fanout", version: r.version, license: "Apache-2.0"})},
		Relationships: []spdxRelationship{
			{document, "DESCRIBES", own},
		},
	}
	for i, p := range parts {
		id := fmt.Sprintf("SPDXRef-part-%d", i+1)
		doc.Packages = append(doc.Packages, entry(id, p))
		doc.Relationships = append(doc.Relationships, spdxRelationship{own, "CONTAINS", id})
	}
	return doc
}

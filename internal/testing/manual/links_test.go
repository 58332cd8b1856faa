package manual

import (
	"fmt"
	"io/fs"
	"maps"
	"net/url"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

var repository = os.DirFS("../../..")

// files returns the content of the files with some extensions. It leaves out hidden directories and what tools write.
func files(t *testing.T, root fs.FS, extensions ...string) map[string]string {
	t.Helper()
	found := map[string]string{}
	err := fs.WalkDir(root, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil || name == ".":
			return err
		case entry.IsDir() && (entry.Name()[0] == '.' || slices.Contains([]string{"bin", "dist", "node_modules", "_artifacts"}, entry.Name())):
			return fs.SkipDir
		case !entry.IsDir() && slices.Contains(extensions, path.Ext(name)):
			text, err := fs.ReadFile(root, name)
			found[name] = string(text)
			return err
		}
		return nil
	})
	if err != nil || len(found) == 0 {
		t.Fatalf("found %d files: %v", len(found), err)
	}
	return found
}

var (
	headingLine = regexp.MustCompile(`^#{1,6} +(.*?)[ #]*\n?$`)
	htmlAnchor  = regexp.MustCompile(`<a (?:id|name)="([^"]+)"`)
	notInAnchor = regexp.MustCompile(`\]\([^)]*\)|[^\pL\pM\pN_ -]`)
	codeSpan    = regexp.MustCompile("`[^`]*`")
	link        = regexp.MustCompile(`\]\(([^) ]+)|^\[[^]^]+\]: +(\S+)|<[^>]* (?:src|href)="([^"]+)"`)
	// pageName matches a page in a message or a comment, with the quoted heading or the anchor that it names.
	pageName = regexp.MustCompile(`(?:\\"([^"\\]+)\\" in |^|[^\w/]|\./)(docs/[\w./-]+\.md(?:#[\w-]+)?)`)
)

func slug(heading string) string {
	return strings.ReplaceAll(notInAnchor.ReplaceAllString(strings.ToLower(heading), ""), " ", "-")
}

// anchors returns the anchors that GitHub gives to a page.
func anchors(page string) (all []string) {
	for _, part := range Parts(page) {
		if part.Code {
			continue
		}
		for _, m := range htmlAnchor.FindAllStringSubmatch(part.Text, -1) {
			all = append(all, m[1])
		}
		if m := headingLine.FindStringSubmatch(part.Text); m != nil {
			first := slug(m[1])
			anchor := first
			for n := 1; slices.Contains(all, anchor); n++ {
				anchor = fmt.Sprint(first, "-", n)
			}
			all = append(all, anchor)
		}
	}
	return all
}

// checker finds links that lead nowhere.
type checker struct {
	root    fs.FS
	anchors map[string][]string // of each page
	broken  []string
}

func newChecker(root fs.FS, pages map[string]string) *checker {
	c := &checker{root: root, anchors: map[string][]string{}}
	for name, page := range pages {
		c.anchors[name] = anchors(page)
	}
	return c
}

// check notes a link that is broken. at is its file and line, and base the file to which it is relative.
func (c *checker) check(at, base, target string) {
	u, err := url.Parse(target)
	if err != nil {
		c.broken = append(c.broken, fmt.Sprintf("%s: %v", at, err))
		return
	}
	if u.Scheme != "" || u.Host != "" {
		return
	}
	file := base
	if path.IsAbs(u.Path) {
		file = path.Join(".", u.Path)
	} else if u.Path != "" {
		file = path.Join(path.Dir(base), u.Path)
	}
	problem := ""
	if _, err := fs.Stat(c.root, file); err != nil {
		problem = file + " does not exist"
	} else if has, isPage := c.anchors[file]; isPage && u.Fragment != "" && !slices.Contains(has, u.Fragment) {
		problem = file + " has no such heading; it has #" + strings.Join(has, " #")
	} else {
		return
	}
	for _, page := range slices.Sorted(maps.Keys(c.anchors)) {
		if slices.Contains(c.anchors[page], u.Fragment) {
			problem += "\n\tdid it move to " + page + "#" + u.Fragment + "?"
		}
	}
	c.broken = append(c.broken, fmt.Sprintf("%s: %s: %s", at, target, problem))
}

// brokenLinks checks the links and pictures of all pages, and the pages that programs name.
func brokenLinks(t *testing.T, root fs.FS) []string {
	t.Helper()
	pages := files(t, root, ".md")
	c := newChecker(root, pages)
	for _, name := range slices.Sorted(maps.Keys(pages)) {
		for _, part := range Parts(pages[name]) {
			if part.Code {
				continue
			}
			for _, m := range link.FindAllStringSubmatch(codeSpan.ReplaceAllString(strings.TrimSpace(part.Text), ""), -1) {
				c.check(fmt.Sprint(name, ":", part.Line), name, m[1]+m[2]+m[3])
			}
		}
	}
	sources := files(t, root, ".go", ".js", ".yaml", ".yml")
	delete(sources, "internal/testing/manual/links_test.go") // it has broken links on purpose
	for _, name := range slices.Sorted(maps.Keys(sources)) {
		for i, line := range strings.Split(sources[name], "\n") {
			if !strings.Contains(line, "docs/") {
				continue
			}
			for _, m := range pageName.FindAllStringSubmatch(line, -1) {
				c.check(fmt.Sprint(name, ":", i+1), ".", strings.TrimSuffix(m[2]+"#"+slug(m[1]), "#"))
			}
		}
	}
	return c.broken
}

// TestDocs_Links: each relative link, picture and anchor in a Markdown file exists, and so does each page that a program names.
func TestDocs_Links(t *testing.T) {
	if broken := brokenLinks(t, repository); len(broken) > 0 {
		t.Errorf("broken links:\n%s", strings.Join(broken, "\n"))
	}
}

func TestDocs_Links_BrokenOnesAreFound(t *testing.T) {
	got := brokenLinks(t, fstest.MapFS{
		"docs/a.md": {Data: []byte("# The agent's `own` [registry](a.md)\n## 回滚，再上线\n## Keys\n## Keys\n```\n# Code\n[x](code.md)\n```\n")},
		"README.md": {Data: []byte("[a](docs/a.md#the-agents-own-registry) [b](docs/a.md#回滚再上线) [c](docs/a.md#keys-1) [d](docs/)\n" +
			"[e](https://example.com/x.md) `[f](span.md)`\n" +
			"[g](docs/a.md#code)\n![h](h.png)\n[i](#keys)\n<img src=\"j.png\">\n[k]: k.md\n")},
		"main.go": {Data: []byte("// see docs/a.md.\n// see docs/b.md\n// https://example.com/docs/c.md\n" +
			`"\"Keys\" in docs/a.md"` + "\n" + `"\"Locks\" in docs/a.md"`)},
	})
	want := []string{"README.md:3: ", "README.md:4: ", "README.md:5: ", "README.md:6: ", "README.md:7: ", "main.go:2: ", "main.go:5: "}
	if !slices.EqualFunc(got, want, strings.HasPrefix) || !strings.Contains(got[2], "did it move to docs/a.md#keys?") {
		t.Errorf("got\n%s\nwant %q", strings.Join(got, "\n"), want)
	}
}

package view

import (
	"fmt"
	"strings"
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// treeOfVersions returns a tree with a site for each word, which is VERSION or VERSION/PACKAGE.
func treeOfVersions(words string) Tree {
	group := &adminv1.TreeGroup{Group: "hq", State: "synced"}
	for i, word := range strings.Fields(words) {
		member := &adminv1.TreeMember{Site: fmt.Sprint("hq-", i), State: "synced"}
		member.Version, member.PackageVersion, _ = strings.Cut(word, "/")
		group.Members = append(group.Members, member)
	}
	return TreeOf(&adminv1.TreeResponse{Groups: []*adminv1.TreeGroup{group}})
}

func TestAgentVersions_Summary(t *testing.T) {
	for sites, want := range map[string]string{
		"0.8.0 0.8.0 /":                 "",
		"0.9.0/0.8.0":                   "0.9.0 at 1 site (package 0.8.0)",
		"0.8.0 0.9.0/0.8.0 0.9.0/0.8.0": "0.9.0 at 2 sites (package 0.8.0), 0.8.0 at 1",
		"0.9.0 0.9.0/0.7.0 0.9.0/0.8.0": "0.9.0 at 3 sites (package 0.8.0 at 1, 0.7.0 at 1)",
		"dev 0.9.0 v0.10.0 0.10.0-dev":  "v0.10.0 at 1 site, 0.10.0-dev at 1, 0.9.0 at 1, dev at 1",
		"1.0.1 1.0.2 1.0.3 1.0.4 1.0.5": "1.0.5 at 1 site, 1.0.4 at 1, 1.0.3 at 1, 1.0.2 at 1, and 1 other version",
	} {
		tree := treeOfVersions(sites)
		status := StatusOf(tree, Rollouts{}, Conflicts{}, Deletions{})
		for _, text := range []string{tree.Text(Style{}), status.Text(Style{})} {
			_, rest, _ := strings.Cut(text, "\nVersions: ")
			if got, _, _ := strings.Cut(rest, "\n"); got != want {
				t.Errorf("%s: got %q, want %q", sites, got, want)
			}
		}
	}
}

func TestAgentVersions_OfOneSite(t *testing.T) {
	picture := Picture{Tree: treeOfVersions("0.9.0/0.8.0"), Wide: true}
	for _, text := range []string{picture.Text(Style{}), picture.Sites().Text(Style{})} {
		if !strings.Contains(text, "0.9.0 (package 0.8.0)") {
			t.Errorf("the package is missing:\n%s", text)
		}
	}

	var out strings.Builder
	if err := JSON(&out, picture.Sites(), false /* indent */); err != nil || !strings.Contains(out.String(), `"packageVersion":"0.8.0"`) {
		t.Errorf("got %s, %v", out.String(), err)
	}
}

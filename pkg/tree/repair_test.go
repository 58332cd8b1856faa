package tree_test

import (
	"errors"
	"os"
	"testing"

	"github.com/fanout-io/fanout/pkg/tree"
)

func TestRepair_EmptyLog(t *testing.T) {
	for _, c := range []struct {
		name, group, servers string
		needed               bool
	}{
		{"an interrupted first start", "hq", `{"id":"a/1","new":true}`, false},
		{"headquarters of one", "hq", `{"id":"a/1"}`, true},
		{"a city of one", "hq/c", `{"id":"a/1"}`, false},
		{"a group of two", "hq/c", `{"id":"a/1","others":{"b":"b:1"}}`, true},
		{"a group of three", "hq", `{"id":"a/1","others":{"b":"b:1","c":"c:1"}}`, false},
		{"the members are not known", "hq/c", "", true},
	} {
		dir := t.TempDir()
		if err := errors.Join(os.Mkdir(dir+"/raft", 0o700), os.WriteFile(dir+"/raft/raft.db", nil, 0o600),
			os.WriteFile(dir+"/raft/servers.json", []byte(c.servers), 0o600)); err != nil {
			t.Fatal(err)
		}
		incarnation, err := tree.Repair(tree.Config{
			Site: "a", Group: c.group, DataDir: dir, Incarnation: "1", RaftListen: "a:1", Members: map[string]string{"a": "a:1"},
		})
		_, gone := os.Stat(dir + "/raft/raft.db")
		if errors.Is(err, tree.ErrLogNeeded) != c.needed || (gone == nil) != c.needed || incarnation == "1" {
			t.Errorf("%s: %q, %v; the log: %v", c.name, incarnation, err, gone)
		}
	}
}

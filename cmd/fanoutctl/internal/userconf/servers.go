package userconf

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/fanout-io/fanout/internal/files"
)

// A context may have several addresses. But older versions of fanoutctl refuse unknown keys, and treat a list
// of addresses as a single address. So Save writes only the first address of a context to the configuration
// file, and the whole list to servers.json in the same directory. A list is used only while it starts with the
// address in the configuration file, because an older version or a person may change that address.

func serversPath(config string) string { return filepath.Join(filepath.Dir(config), "servers.json") }

// SplitServers returns the addresses of a comma-separated list, and always at least one element. A list that
// starts with "unix:" is not split, because the path of a socket may contain commas.
func SplitServers(list string) []string {
	if strings.HasPrefix(list, "unix:") {
		return []string{list}
	}
	servers := strings.Split(list, ",")
	for i, s := range servers {
		servers[i] = strings.TrimSpace(s)
	}
	return servers
}

// loadServers replaces the single address of each context with its whole list from servers.json, if that list
// starts with the single address. config is the path of the configuration file.
func (f *File) loadServers(config string) error {
	lists, err := readServerLists(serversPath(config))
	if err != nil {
		return fmt.Errorf("reading configuration %s: %w", serversPath(config), err)
	}

	for name, c := range f.Contexts {
		list := lists[name]
		if first := SplitServers(list)[0]; first == c.Server {
			c.Server = list
			f.Contexts[name] = c
		}
	}
	return nil
}

// readServerLists returns the comma-separated addresses in servers.json, by the name of their context. A
// missing file is not an error.
func readServerLists(path string) (lists map[string]string, _ error) {
	b, err := files.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	err = json.Unmarshal(b, &lists)
	return lists, err
}

// saveServers writes the lists of addresses to servers.json. It returns a copy of f in which each context has
// only its first address.
func (f *File) saveServers(config string) (*File, error) {
	stripped := &File{Version: f.Version, Current: f.Current, Contexts: map[string]Context{}}
	lists := map[string]string{}
	for name, c := range f.Contexts {
		if servers := SplitServers(c.Server); len(servers) > 1 {
			lists[name] = c.Server
			c.Server = servers[0]
		}
		stripped.Contexts[name] = c
	}

	// Do not create the file if there is nothing to store. But rewrite an existing file, to drop its old lists.
	if _, err := os.Stat(serversPath(config)); err != nil && len(lists) == 0 {
		return stripped, nil
	}
	b, err := json.MarshalIndent(lists, "", "  ")
	if err != nil {
		return nil, err
	}
	return stripped, replaceFile(serversPath(config), append(b, '\n'))
}

// Package userconf reads and writes the configuration file of fanoutctl, which contains named contexts. A
// context has the addresses of agents and the certificate to use. The package also manages the files in the
// same directory: logins, known agents and cached members. The configuration of agents is in pkg/config.
//
// Files are replaced atomically, but only the renewal of a login takes a lock between processes.
package userconf

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/textfile"
)

// ErrNoContext means that there is no context with that name.
var ErrNoContext = errors.New("no such context")

// File is the content of the configuration file.
type File struct {
	Version  int                `yaml:"version"`
	Current  string             `yaml:"current,omitempty"` // the name of the default context
	Contexts map[string]Context `yaml:"contexts,omitempty"`
}

// Context describes how to reach one group. Load makes its paths absolute.
type Context struct {
	Server string `yaml:"server"` // one or more addresses; see SplitServers
	TLS    TLS    `yaml:"tls,omitempty"`
}

// TLS names the files of the user's certificate.
type TLS struct {
	Cert        string `yaml:"cert,omitempty"`
	Key         string `yaml:"key,omitempty"`
	CA          string `yaml:"ca,omitempty"`
	TrustDomain string `yaml:"trustDomain,omitempty"`
}

// Path returns the path of the configuration file, which is below XDG_CONFIG_HOME or HOME. It returns "" if
// neither is set.
func Path(env func(string) string) string {
	dir := env("XDG_CONFIG_HOME")
	// The XDG specification requires that a relative path is ignored.
	if !filepath.IsAbs(dir) {
		home := env("HOME")
		if home == "" && runtime.GOOS == "windows" {
			home = env("USERPROFILE")
		}
		if home == "" {
			return ""
		}
		dir = filepath.Join(home, ".config")
	}
	return filepath.Join(dir, "fanout", "config.yaml")
}

// Load reads the configuration file. If the file does not exist, it returns an empty configuration.
func Load(path string) (*File, error) {
	empty := &File{Version: 1, Contexts: map[string]Context{}}
	if path == "" {
		return empty, nil
	}

	data, err := files.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return empty, nil
	}
	if err != nil {
		return nil, fmt.Errorf("reading configuration: %w", err)
	}

	file, err := Parse(data)
	if err != nil {
		return nil, fmt.Errorf("reading configuration %s: %w", path, err)
	}
	if err := file.loadServers(path); err != nil {
		return nil, err
	}

	// Relative paths are relative to the directory of the file.
	dir := filepath.Dir(path)
	for name, ctx := range file.Contexts {
		ctx.TLS.Cert = resolvePath(dir, ctx.TLS.Cert)
		ctx.TLS.Key = resolvePath(dir, ctx.TLS.Key)
		ctx.TLS.CA = resolvePath(dir, ctx.TLS.CA)
		file.Contexts[name] = ctx
	}
	return file, nil
}

// resolvePath puts dir in front of a relative path. An empty path stays empty.
func resolvePath(dir, path string) string {
	if path == "" || filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(dir, path)
}

// Parse parses a configuration. Unknown keys are errors.
func Parse(data []byte) (*File, error) {
	text, _, err := textfile.ParseYAML(data)
	if err != nil {
		return nil, err
	}

	file := &File{}
	dec := yaml.NewDecoder(bytes.NewReader(text))
	dec.KnownFields(true)
	if err := dec.Decode(file); err != nil && !errors.Is(err, io.EOF) {
		return nil, textfile.Shorten(err)
	}
	if err := dec.Decode(new(yaml.Node)); !errors.Is(err, io.EOF) {
		return nil, errors.New("the file has more than one YAML document; keep only one")
	}

	if file.Version == 0 {
		file.Version = 1
	}
	if file.Version != 1 {
		return nil, fmt.Errorf("version %d is not supported by this fanoutctl, which supports version 1", file.Version)
	}
	if file.Contexts == nil {
		file.Contexts = map[string]Context{}
	}

	for name, ctx := range file.Contexts {
		if err := CheckName(name); err != nil {
			return nil, err
		}
		if ctx.Server == "" {
			return nil, fmt.Errorf("context %s has no server", name)
		}
	}
	if _, ok := file.Contexts[file.Current]; file.Current != "" && !ok {
		return nil, fmt.Errorf("current: %w: %q", ErrNoContext, file.Current)
	}
	return file, nil
}

// MaxName is the maximum length of the name of a context.
const MaxName = 63

var namePattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

// CheckName returns an error if name is not a valid name for a context.
func CheckName(name string) error {
	if !namePattern.MatchString(name) {
		return fmt.Errorf("context name %q is not valid: use at most 63 letters, digits, and . _ -", name)
	}
	return nil
}

// Names returns the sorted names of the contexts.
func (f *File) Names() []string {
	names := make([]string, 0, len(f.Contexts))
	for name := range f.Contexts {
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

// Marshal returns the configuration as YAML.
func (f *File) Marshal() ([]byte, error) {
	var b bytes.Buffer
	enc := yaml.NewEncoder(&b)
	enc.SetIndent(2)
	if err := enc.Encode(f); err != nil {
		return nil, err
	}
	return b.Bytes(), enc.Close()
}

// Save replaces the file atomically. The file gets only the first address of each context, because older versions
// can't read a list. The lists go to servers.json, from which Load adds them again.
func (f *File) Save(path string) error {
	if path == "" {
		return errors.New("writing configuration: neither XDG_CONFIG_HOME nor HOME is set")
	}

	stripped, err := f.saveServers(path)
	if err != nil {
		return fmt.Errorf("writing configuration: %w", err)
	}
	b, err := stripped.Marshal()
	if err != nil {
		return fmt.Errorf("writing configuration: %w", err)
	}
	if err := replaceFile(path, b); err != nil {
		return fmt.Errorf("writing configuration: %w", err)
	}
	return nil
}

// replaceFile replaces a file atomically, and creates its directory if necessary. Only the owner can read the
// new file.
func replaceFile(path string, data []byte) error {
	// If the file is a symbolic link, replace its target.
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}

	dir := filepath.Dir(path)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	tmp, err := os.CreateTemp(dir, "."+filepath.Base(path)+".*")
	if err != nil {
		return err
	}
	defer os.Remove(tmp.Name())

	if _, err := tmp.Write(data); err != nil {
		_ = tmp.Close()
		return err
	}
	if err := tmp.Sync(); err != nil {
		_ = tmp.Close()
		return err
	}
	if err := tmp.Close(); err != nil {
		return err
	}
	return os.Rename(tmp.Name(), path)
}

package demo

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/userconf"
)

// addContext adds a context for server to the user's configuration file at path. It does not change the
// current context or any other. The new context is named "demo", or "demo-2" and so on if that name is taken.
// If an equal context already has one of those names, addContext reuses that context. The returned function
// remove undoes the change.
func addContext(path, server string) (name string, remove func() error, err error) {
	conf, err := userconf.Load(path)
	if err != nil {
		return "", nil, err
	}

	name = "demo"
	demoContext := userconf.Context{Server: server}
	for n := 2; conf.Contexts[name].Server != ""; n++ {
		if conf.Contexts[name] == demoContext {
			// Reuse this context, and leave it in place at the end. It comes from the user, or from an earlier
			// demo that was killed.
			return name, func() error { return nil }, nil
		}
		name = fmt.Sprintf("demo-%d", n)
	}

	// readErr is examined by remove, which deletes the file if it did not exist before.
	originalFile, readErr := os.ReadFile(path)
	originalCurrent := conf.Current
	conf.Contexts[name] = demoContext
	writtenFile, _ := conf.Marshal() // if this fails, Save below returns the error

	remove = func() error {
		// Drop the addresses of members that commands have learned through this context.
		userconf.MembersOf(path, name, demoContext).Forget()

		// If nobody has changed the file since, it is restored byte for byte, which keeps the user's comments.
		currentFile, _ := os.ReadFile(path)
		if bytes.Equal(currentFile, writtenFile) {
			if errors.Is(readErr, fs.ErrNotExist) {
				return os.Remove(path)
			}
			return os.WriteFile(path, originalFile, 0o600)
		}

		// Otherwise only the demo's context is removed, unless the user has changed that, too.
		conf, err := userconf.Load(path)
		if err != nil || conf.Contexts[name] != demoContext {
			return err
		}
		delete(conf.Contexts, name)
		if conf.Current == name {
			conf.Current = originalCurrent
			if conf.Contexts[originalCurrent].Server == "" {
				conf.Current = ""
			}
		}
		return conf.Save(path)
	}
	return name, remove, conf.Save(path)
}

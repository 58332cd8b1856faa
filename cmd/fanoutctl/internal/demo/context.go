package demo

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/userconf"
)

// addContext adds a context for server to the user's configuration file at path. A context is a name for the
// address of an agent. addContext changes neither the current context nor any other. The returned function
// remove undoes the change.
func addContext(path, server string) (name string, remove func() error, err error) {
	conf, err := userconf.Load(path)
	if err != nil {
		return "", nil, err
	}

	demoContext := userconf.Context{Server: server}
	name, exists := chooseContextName(conf, demoContext)
	if exists {
		// Reuse this context, and leave it in place at the end. It comes from the user, or from an earlier
		// demo that was killed.
		return name, func() error { return nil }, nil
	}

	originalFile, readErr := os.ReadFile(path)
	added := &addedContext{
		path:            path,
		name:            name,
		context:         demoContext,
		wasFileMissing:  errors.Is(readErr, fs.ErrNotExist),
		originalFile:    originalFile,
		originalCurrent: conf.Current,
	}
	conf.Contexts[name] = demoContext
	added.writtenFile, _ = conf.Marshal() // If this fails, Save returns the error.
	return name, added.remove, conf.Save(path)
}

// chooseContextName returns the first of the names "demo", "demo-2" and so on that is free, or that already
// belongs to a context equal to demoContext. In the second case, exists is true.
func chooseContextName(conf *userconf.File, demoContext userconf.Context) (name string, exists bool) {
	name = "demo"
	for n := 2; isContextInUse(conf, name); n++ {
		if conf.Contexts[name] == demoContext {
			return name, true
		}
		name = fmt.Sprintf("demo-%d", n)
	}
	return name, false
}

// isContextInUse reports whether conf has a context with this name and with a server.
func isContextInUse(conf *userconf.File, name string) bool { return conf.Contexts[name].Server != "" }

// addedContext holds what is needed to remove the demo's context from the configuration file again.
type addedContext struct {
	path    string
	name    string
	context userconf.Context

	// These fields describe the file before the context was added.
	wasFileMissing  bool
	originalFile    []byte
	originalCurrent string

	// writtenFile is the content of the file after the context was added.
	writtenFile []byte
}

// remove removes the context. If nobody has changed the file meanwhile, it restores the file byte for byte,
// which keeps the user's comments.
func (a *addedContext) remove() error {
	// Drop the addresses of members that commands have learned through this context.
	userconf.MembersOf(a.path, a.name, a.context).Forget()

	currentFile, _ := os.ReadFile(a.path)
	if !bytes.Equal(currentFile, a.writtenFile) {
		return a.removeFromChangedFile()
	}
	if a.wasFileMissing {
		return os.Remove(a.path)
	}
	return os.WriteFile(a.path, a.originalFile, 0o600)
}

// removeFromChangedFile removes only the context, and keeps the user's other changes to the file.
func (a *addedContext) removeFromChangedFile() error {
	conf, err := userconf.Load(a.path)
	if err != nil {
		return err
	}
	if conf.Contexts[a.name] != a.context {
		return nil // The user has changed or removed the context, too.
	}

	delete(conf.Contexts, a.name)
	if conf.Current == a.name {
		// The user has switched to the demo's context. Switch back to the earlier one, if it still exists.
		conf.Current = ""
		if isContextInUse(conf, a.originalCurrent) {
			conf.Current = a.originalCurrent
		}
	}
	return conf.Save(a.path)
}

package demo

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/userconf"
)

// addContext adds a context for a server to the user's file. It changes neither the current context nor any other.
// Its name is "demo" if that is free. remove undoes the change.
func addContext(path, server string) (name string, remove func() error, err error) {
	conf, err := userconf.Load(path)
	if err != nil {
		return "", nil, err
	}
	name = "demo"
	ours := userconf.Context{Server: server}
	for n := 2; conf.Contexts[name].Server != ""; n++ {
		if conf.Contexts[name] == ours { // the user or a killed demo has added it
			return name, func() error { return nil }, nil
		}
		name = fmt.Sprintf("demo-%d", n)
	}
	before, readErr := os.ReadFile(path)
	current := conf.Current
	conf.Contexts[name] = ours
	written, _ := conf.Marshal() // Save reports the error
	return name, func() error {
		userconf.MembersOf(path, name, ours).Forget()
		if now, _ := os.ReadFile(path); bytes.Equal(now, written) {
			if errors.Is(readErr, fs.ErrNotExist) {
				return os.Remove(path)
			}
			return os.WriteFile(path, before, 0o600) // with the user's comments
		}
		conf, err := userconf.Load(path)
		if err != nil || conf.Contexts[name] != ours {
			return err
		}
		delete(conf.Contexts, name)
		if conf.Current == name {
			conf.Current = current
			if conf.Contexts[current].Server == "" {
				conf.Current = ""
			}
		}
		return conf.Save(path)
	}, conf.Save(path)
}

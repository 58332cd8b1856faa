package main

import (
	"fmt"
	"io"
	"reflect"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/userconf"
	"github.com/fanout-io/fanout/internal/testing/surface"
)

// TestSurface: commands, flags, exit codes, environment variables and the configuration file stay compatible
// with scripts.
func TestSurface(t *testing.T) {
	var asked []string
	a := newApp(strings.NewReader(""), io.Discard, io.Discard, func(name string) string {
		asked = append(asked, name)
		return ""
	})
	now := surface.Commands(a.rootCommand())
	if _, err := a.resolveTarget(); err != nil {
		t.Fatal(err)
	}
	a.withTrace(t.Context())
	for _, name := range asked {
		now.Add("environment variable " + name)
	}
	for meaning, code := range map[string]int{
		"done": exitOK, "failed": exitFailed, "wrong usage": exitUsage, "done at some sites only": exitPartial, "not equal": exitNotEqual,
		"timed out waiting": exitTimeout, "interrupted": exitInterrupted,
	} {
		now.Add("exit code for "+meaning, fmt.Sprint(code))
	}
	for key, promises := range surface.YAML(reflect.TypeFor[userconf.File]()) {
		now["configuration file "+key] = promises
	}
	surface.Check(t, "fanoutctl", now)
}

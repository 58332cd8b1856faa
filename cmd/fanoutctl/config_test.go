package main

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func TestContexts(t *testing.T) {
	a := onSocket(t, &fake{version: func(context.Context) (*adminv1.VersionResponse, error) {
		return &adminv1.VersionResponse{Site: "site-a"}, nil
	}})
	b := onSocket(t, &fake{version: func(context.Context) (*adminv1.VersionResponse, error) {
		return &adminv1.VersionResponse{Site: "site-b"}, nil
	}})
	c := onSocket(t, &fake{version: func(context.Context) (*adminv1.VersionResponse, error) {
		return &adminv1.VersionResponse{Site: "site-c"}, nil
	}})
	env := map[string]string{"HOME": "/nowhere", "XDG_CONFIG_HOME": t.TempDir()}
	do := func(args ...string) result { return runWith(t.Context(), env, args...) }
	do("config", "set", "a", "--server", a)
	do("config", "set", "b", "--server", b)
	expect := func(want string, args ...string) {
		t.Helper()
		if r := do(append(args, "version")...); !strings.Contains(r.out, want) {
			t.Errorf("%v: %+v; want %s", args, r, want)
		}
	}
	expect("site-a") // the first became the current one
	if r := do("config", "use", "b"); r.code != 0 {
		t.Errorf("%+v", r)
	}
	expect("site-b")
	expect("site-a", "--context", "a")
	expect("site-c", "--server", c)
	env["FANOUT_SERVER"] = c
	expect("site-c")
	expect("site-a", "--context", "a")
	if r := do("config", "contexts", "-o", "json"); !strings.Contains(r.out, `"name": "b",`+"\n      "+`"current": true`) {
		t.Errorf("%+v", r)
	}
	path := filepath.Join(env["XDG_CONFIG_HOME"], "fanout", "config.yaml")
	os.WriteFile(path, []byte("version: 1\ncurent: b\n"), 0o600)
	if r := do("config", "view"); r.code != exitFailed || !strings.Contains(r.err, "line 2") {
		t.Errorf("a broken file: %+v", r)
	}
}

func TestConfig_TrustDomainFromFiles(t *testing.T) {
	dir := t.TempDir()
	ctl := func(line string) result {
		return runWith(t.Context(), map[string]string{"HOME": dir}, strings.Fields(strings.ReplaceAll(line, "DIR", dir))...)
	}
	for _, domain := range []string{"one.example", "two.example"} {
		ctl("ca init --dir DIR/" + domain + " --trust-domain " + domain)
		ctl("config set x --server 127.0.0.1:1 --tls-ca DIR/" + domain + "/ca.crt")
		if r := ctl("config view"); !strings.Contains(r.out, "trustDomain: "+domain) {
			t.Errorf("%+v", r)
		}
	}
	for file, want := range map[string]string{
		"ca.crt": "not logged in to one.example", "ca.key": "set --trust-domain", "none": "can't read the certificate",
	} {
		if r := ctl("tree --server " + closedPort(t) + " --tls-ca DIR/one.example/" + file); !strings.Contains(r.err, want) {
			t.Errorf("%s: %+v", file, r)
		}
	}
}

package config

import "testing"

func TestDataDirOf(t *testing.T) {
	lookup := func(name string) (string, bool) { return "/srv", name == "ROOT" }
	tests := map[string]struct{ file, want string }{
		"a key of a newer version":         {"dataDir: /var/lib/fanout\nnewKey: {a: 1}\n", "/var/lib/fanout"},
		"a variable":                       {"dataDir: ${ROOT}/fanout\n", "/srv/fanout"},
		"a missing variable elsewhere":     {"site: ${SITE}\ndataDir: /data\n", "/data"},
		"a file that was saved on Windows": {"\ufeffsite: a\r\ndataDir: /data\r\n", "/data"},
		"no dataDir":                       {"site: a\n", ""},
		"no YAML":                          {"dataDir: [", ""},
	}
	for name, test := range tests {
		if got := DataDirOf([]byte(test.file), lookup); got != test.want {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

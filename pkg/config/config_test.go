package config_test

import (
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/fanout-io/fanout/pkg/config"
)

const province = `site: gd-a
group: hq/guangdong
labels: {tier: province}
dataDir: /var/lib/fanoutd
raft:
  listen: 127.0.1.1:7401
fabric:
  listen: 127.0.1.1:7400
  parents: [127.0.0.1:7400]
registry:
  type: oci
  url: http://127.0.0.1:5000
limits: {download: 200Mbps, spool: 2GiB}
`

const embedded = `site: hq-a
group: hq
dataDir: /var/lib/fanoutd
raft: {listen: 127.0.0.1:7401}
fabric: {listen: 127.0.0.1:7400}
registry:
  type: embedded
  listen: 127.0.0.1:5000
`

func none(string) (string, bool) { return "", false }

func TestParseFillsDefaults(t *testing.T) {
	c, err := config.Parse("f.yaml", []byte(province), none)
	if err != nil {
		t.Fatal(err)
	}
	if c.Raft.Members["gd-a"] != "127.0.1.1:7401" || c.Fabric.Socket != "/var/lib/fanoutd/fanoutd.sock" || c.Fabric.Advertise != c.Fabric.Listen {
		t.Errorf("derived values are wrong: %+v", c)
	}
	if c.Limits.Download.BytesPerSecond() != 25_000_000 || c.Limits.Spool != 2<<30 || c.Limits.Upload != 0 {
		t.Errorf("limits are wrong: %+v", c.Limits)
	}
	if c.Sweep.Interval != config.DefaultSweep || c.Publish.Copies != config.DefaultCopies || c.Drift.Changed != "repair" {
		t.Errorf("defaults are wrong: %+v", c)
	}
}

func TestParseFillsInTheEmbeddedRegistry(t *testing.T) {
	c, err := config.Parse("f.yaml", []byte(embedded), none)
	if err != nil {
		t.Fatal(err)
	}
	if r := c.Registry; r.Data != "/var/lib/fanoutd/registry" || r.GC.Interval != config.DefaultGCInterval || r.GC.Grace != config.DefaultGCGrace {
		t.Errorf("defaults are wrong: %+v", r)
	}
	c, err = config.Parse("f.yaml", []byte(embedded+"  data: /mnt/nas\n  gc: {interval: 0s}\n"), none)
	if err != nil {
		t.Fatal(err)
	}
	if r := c.Registry; r.Data != "/mnt/nas" || r.GC.Interval != 0 || r.GC.Grace != config.DefaultGCGrace {
		t.Errorf("values are wrong: %+v", r)
	}
}

func TestParseNamesKeyLineAndMend(t *testing.T) {
	edit := func(old, repl string) string { return strings.Replace(province, old, repl, 1) }
	for _, tt := range []struct{ name, in, want string }{
		{"unknown key", edit("dataDir:", "dataDirectory:"), "f.yaml:4: unknown key dataDirectory"},
		{"bad rate", edit("200Mbps", "fast"), "f.yaml:13: limits.download: \"fast\" is not a rate; write unlimited"},
		{"no parents", edit("  parents: [127.0.0.1:7400]\n", ""), "f.yaml:7: fabric.parents: is missing"},
		{"publish below headquarters", province + "publish: {copies: 3}\n", "f.yaml:14: publish: is only for headquarters"},
		{"registry type", edit("oci", "docker"), "f.yaml:11: registry.type: \"docker\" is not one of"},
		{"no tls", edit("127.0.1.1:7400", "10.0.0.1:7400"), "f.yaml:8: fabric.listen: \"10.0.0.1:7400\" is not a loopback address"},
		{"no tls, webhooks", province + "http: {listen: '0.0.0.0:7402'}\n", `f.yaml:14: http.listen: "0.0.0.0:7402" is not a loopback address`},
		{"no tls, embedded registry", edit("  type: oci\n  url: http://127.0.0.1:5000", "  type: embedded\n  listen: ':5000'"), `f.yaml:12: registry.listen: ":5000" is not a loopback address`},
		{"no tls, fellow", edit("raft:\n", "raft:\n  members: {gd-a: 127.0.1.1:7401, gd-b: 10.0.0.2:7401}\n"), `f.yaml:6: raft.members.gd-b: "10.0.0.2:7401" is not a loopback`},
		{"no tls, fallback parent", edit("fabric:\n", "fabric:\n  fallbackParents: [10.0.0.2:7401]\n"), `f.yaml:8: fabric.fallbackParents: "10.0.0.2:7401" is not a loopback`},
		{"one address twice", province + "http: {listen: 127.0.1.1:7400}\n", `f.yaml:14: http.listen: "127.0.1.1:7400" is also the address of fabric.listen`},
		{"a port of another's on all addresses", province + "tls: {cert: c, key: k, ca: a, trustDomain: example.com}\nhttp: {listen: '0.0.0.0:7400'}\n", `f.yaml:15: http.listen: "0.0.0.0:7400" is also the address of fabric.listen`},
		{"registry below a path", edit("127.0.0.1:5000", "127.0.0.1:5000/api/docker/x"), `f.yaml:12: registry.url: "http://127.0.0.1:5000/api/docker/x" has a path or query`},
		{"variable", edit("http://127.0.0.1:5000", "${REG}"), "f.yaml:12: the environment variable ${REG} is not set"},
		{"pattern", province + "subscribe: {repositories: ['a[']}\n", "f.yaml:14: subscribe.repositories"},
		{"username alone", edit("  type: oci", "  type: oci\n  username: x"), "f.yaml:12: registry.username: must be set together with"},
		{"pattern of repositories", edit("  type: oci", "  type: oci\n  repositories: [team/app, team/*]"), `f.yaml:12: registry.repositories: "team/*" is not a valid repository name`},
		{"repositories of a witness", edit("  type: oci\n  url: http://127.0.0.1:5000", "  type: none\n  repositories: [team/app]"), "f.yaml:12: registry.repositories: is only for"},
		{"token service of a witness", edit("  type: oci\n  url: http://127.0.0.1:5000", "  type: none\n  tokenService: https://h"), "f.yaml:12: registry.tokenService: is only for types harbor and oci"},
		{"token service with a path", edit("  type: oci", "  type: oci\n  tokenService: https://h/token"), `f.yaml:12: registry.tokenService: "https://h/token" is not a valid server address; write https://HOST[:PORT]`},
		{"token service without TLS", edit("  url: http://127.0.0.1:5000", "  url: https://h\n  tokenService: http://h:81"), `f.yaml:13: registry.tokenService: "http://h:81" doesn't use TLS`},
		{"garbage of another registry", edit("  type: oci", "  type: oci\n  gc: {grace: 1h}"), "f.yaml:12: registry.gc: is only for type embedded"},
		{"folder of another registry", edit("  type: oci", "  type: oci\n  data: /mnt"), "f.yaml:12: registry.data: is only for type embedded"},
		{"users of another registry", edit("  type: oci", "  type: oci\n  auth: {htpasswd: f}"), "f.yaml:12: registry.auth: is only for type embedded"},
		{"certificate of another registry", edit("  type: oci", "  type: oci\n  tls: {cert: c, key: k}"), "f.yaml:12: registry.tls: is only for type embedded"},
		{"half a certificate", embedded + "  tls: {cert: c}\n", "f.yaml:9: registry.tls: requires both cert and key"},
		{"users that are none", embedded + "  auth: {anonymousPull: false}\n", "f.yaml:9: registry.auth: still lets everybody push; set htpasswd"},
		{"no issuer", embedded + "oidc: {clientID: fanout}\n", "f.yaml:9: oidc.issuer: is missing"},
		{"no client", embedded + "oidc: {issuer: 'https://h'}\n", "f.yaml:9: oidc.clientID: is missing"},
		{"issuer without TLS", embedded + "oidc: {issuer: 'http://[2001:db8::1]', clientID: fanout}\n", `f.yaml:9: oidc.issuer: "http://[2001:db8::1]" is not a valid issuer`},
		{"a page elsewhere", embedded + "oidc: {issuer: 'https://h', clientID: f, redirectURL: 'https://h'}\n", `f.yaml:9: oidc.redirectURL: "https://h" is not valid`},
		{"a page without a scheme", embedded + "http: {pageURL: fanout.example.com}\n", `f.yaml:9: http.pageURL: "fanout.example.com" is not an http or https address`},
		{"a script as the page", embedded + "http: {pageURL: 'javascript://h/x'}\n", "is not an http or https address"},
		{"a page without a host", embedded + "http: {pageURL: 'https://:7402'}\n", "is not an http or https address"},
		{"a page with a password", embedded + "http: {pageURL: 'https://a:b@h'}\n", "f.yaml:9: http.pageURL: contains a user"},
		{"a page with a route", embedded + "http: {pageURL: 'https://h/#/'}\n", "has a query or a fragment"},
		{"a page with a space", embedded + "http: {pageURL: 'https://h/a b'}\n", "has a character at which chats end a link"},
		{"a page with a path", embedded + "http: {pageURL: 'https://h/fanout'}\n", "has a path"},
		{"a long page", embedded + "http: {pageURL: 'https://h/" + strings.Repeat("a", 200) + "'}\n", "has 210 bytes"},
		{"grace", embedded + "  gc: {grace: -1h}\n", "f.yaml:9: registry.gc.grace: is -1h0m0s"},
		{"gc interval", embedded + "  gc: {interval: -1s}\n", "f.yaml:9: registry.gc.interval: is -1s"},
		{"no duration", embedded + "  gc: {interval: daily}\n", "f.yaml:9: registry.gc.interval: "},
		{"shared grace", embedded + "  shared: nas\n  gc: {grace: 1m}\n", "f.yaml:10: registry.gc.grace: is 1m0s; if registries share a directory, write at least 1h0m0s"},
		{"a witness that shares", edit("  type: oci\n  url: http://127.0.0.1:5000", "  type: none\n  shared: nas"), "f.yaml:12: registry.shared: is only for sites with a registry"},
		{"notify below headquarters", province + "notify: [{url: 'http://127.0.0.1:9', secretFile: s}]\n", "f.yaml:14: notify: is only for headquarters"},
		{"notify without a secret", embedded + "notify: [{url: 'http://127.0.0.1:9'}]\n", `f.yaml:9: notify: "http://127.0.0.1:9" has no secretFile`},
		{"notify in a strange format", embedded + "notify: [{url: 'http://h', format: Slack}]\n", `f.yaml:9: notify: "Slack" is not a format; write one of cloudevents, dingtalk, feishu, slack, teams, wecom`},
		{"notify with a secret too many", embedded + "notify: [{url: 'http://h', format: slack, secretFile: s}]\n", `f.yaml:9: notify: slack needs no secretFile`},
		{"notify nowhere", embedded + "notify: [{url: '127.0.0.1:9', secretFile: s}]\n", `f.yaml:9: notify: "127.0.0.1:9" is not a valid address`},
		{"notify with a password", embedded + "notify: [{url: 'http://u:p@h/', secretFile: s}]\n", `f.yaml:9: notify: the address at h contains a user`},
		{"notify about something else", embedded + "notify: [{urlFile: f, format: slack, about: problem}]\n", `f.yaml:9: notify: about is "problem"`},
		{"notify for half a path", embedded + "notify: [{urlFile: f, format: slack, group: gd}]\n", `f.yaml:9: notify: group "gd" is not hq or a group below it`},
		{"notify twice", embedded + "notify: [{url: 'http://h', secretFile: s}, {url: 'http://h', secretFile: s}]\n", `f.yaml:9: notify: "http://h" is listed twice`},
		{"notify with two addresses", embedded + "notify: [{url: 'http://h', urlFile: f, format: slack}]\n", `f.yaml:9: notify: has both url and urlFile f; remove one of them`},
		{"notify with one file twice", embedded + "notify: [{urlFile: f, format: slack}, {urlFile: f, format: teams}]\n", `f.yaml:9: notify: "f" is listed twice`},
		{"checks below headquarters", province + "rollouts: {checks: []}\n", "f.yaml:14: rollouts.checks: is only for headquarters"},
		{"check with a path", embedded + "rollouts:\n  checks:\n  - https://a\n  - https://a/ok\n", `f.yaml:12: rollouts.checks: "https://a/ok" is not an origin; write`},
		{"logins below headquarters", province + "rollouts: {logins: [{url: 'https://a', caFile: c}]}\n", "f.yaml:14: rollouts.logins: is only for headquarters"},
		{"login anywhere", embedded + "rollouts:\n  checks: ['https://*.a']\n  logins:\n  - {url: 'https://*.a', tokenFile: t}\n", `f.yaml:12: rollouts.logins: "https://*.a" is not the address of one server`},
		{"login at an address that is not asked", embedded + "rollouts: {checks: ['https://a'], logins: [{url: 'https://b', tokenFile: t}]}\n", "f.yaml:9: rollouts.logins: https://b is not in rollouts.checks"},
		{"two logins", embedded + "rollouts: {checks: ['https://a'], logins: [{url: 'https://a', tokenFile: t}, {url: 'https://a:443', tokenFile: t}]}\n", "f.yaml:9: rollouts.logins: https://a:443 is listed twice"},
		{"login without a password", embedded + "rollouts: {checks: ['https://a'], logins: [{url: 'https://a', username: u}]}\n", "f.yaml:9: rollouts.logins: https://a: write either tokenFile, or username and passwordFile"},
		{"token and password", embedded + "rollouts: {checks: ['https://a'], logins: [{url: 'https://a', username: u, passwordFile: p, tokenFile: t}]}\n", "f.yaml:9: rollouts.logins: https://a: write either"},
		{"verifiers below headquarters", province + "verifiers: [{name: a, command: [/bin/a]}]\n", "f.yaml:14: verifiers: is only for headquarters"},
		{"verifier without a name", embedded + "verifiers: [{command: [/bin/a]}]\n", `f.yaml:9: verifiers: name: "" is not a valid name`},
		{"verifier twice", embedded + "verifiers:\n- {name: a, command: [/bin/a]}\n- {name: a, command: [/bin/b]}\n", "f.yaml:11: verifiers: a is listed twice"},
		{"verifier without a command", embedded + "verifiers: [{name: a}]\n", "f.yaml:9: verifiers: a: command must begin with the absolute path"},
		{"verifier in PATH", embedded + "verifiers: [{name: a, command: [cosign, verify]}]\n", "f.yaml:9: verifiers: a: command must begin with the absolute path"},
		{"verifier as a line", embedded + "verifiers: [{name: a, command: /bin/a verify}]\n", "f.yaml:9: verifiers.command: \"/bin/a verify\" is not a list"},
		{"verifier for hours", embedded + "verifiers: [{name: a, command: [/bin/a], timeout: 2h}]\n", "f.yaml:9: verifiers: a: timeout 2h0m0s is out of range"},
		{"host with a port", embedded + "http: {hosts: [a, 'a:7402']}\n", `f.yaml:9: http.hosts: "a:7402" is not a host name`},
		{"two documents", province + "---\nsite: x\n", "more than one document"},
		{"not yaml", "\tsite", "f.yaml:"},
		{"empty", "", "site"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			_, err := config.Parse("f.yaml", []byte(tt.in), none)
			if err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("got %v, want %q in it", err, tt.want)
			}
		})
	}
}

// TestParseReadsFilesAsPeopleSaveThem: files with a byte-order mark are read. For other encodings, the error
// names the line and the fix.
func TestParseReadsFilesAsPeopleSaveThem(t *testing.T) {
	utf16le := []byte{0xFF, 0xFE}
	for _, u := range utf16.Encode([]rune(strings.Replace(province, "gd-a", "${SITE}", 1))) {
		utf16le = append(utf16le, byte(u), byte(u>>8))
	}
	site := func(string) (string, bool) { return "gd-a", true }
	for name, in := range map[string]string{"mark": "\xEF\xBB\xBF" + province, "UTF-16": string(utf16le), "Windows": strings.ReplaceAll(province, "\n", "\r\n")} {
		if c, err := config.Parse("f.yaml", []byte(in), site); err != nil || c.Site != "gd-a" || c.Registry.Type != "oci" {
			t.Errorf("%s: %v", name, err)
		}
	}
	for _, tt := range []struct{ name, old, new, want string }{
		{"GBK", "site: gd-a", "site: gd-a # \xC9\xEE\xDB\xDA", "f.yaml:1: is not UTF-8, and may be GBK or another code page; save the file as UTF-8"},
		{"tab", "  listen: 127.0.1.1:7401", "\tlisten: 127.0.1.1:7401", "f.yaml:6: is indented by a tab; write spaces"},
		{"no-break space after a key", "group: ", "group:\u00a0", "f.yaml:2: has a no-break space (U+00A0); write a normal space"},
		{"no-break space before a key", "  type: oci", "\u00a0\u00a0type: oci", "f.yaml:11: has a no-break space"},
		{"no-break space after a value", "type: oci", "type: oci\u00a0", "f.yaml:11: has a no-break space"},
		{"full-width colon", "group: ", "group：", "f.yaml:2: has a full-width colon after the key"},
	} {
		_, err := config.Parse("f.yaml", []byte(strings.Replace(province, tt.old, tt.new, 1)), none)
		if err == nil || !strings.HasPrefix(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %s", tt.name, err, tt.want)
		}
	}
}

func TestParseTakesOtherAddressesWithTLS(t *testing.T) {
	public := strings.Replace(province, "127.0.1.1:7400", "10.0.0.1:7400", 1) + "http: {listen: '0.0.0.0:7402'}\n"
	if _, err := config.Parse("f.yaml", []byte(public+"tls: {cert: c, key: k, ca: a, trustDomain: example.com}\n"), none); err != nil {
		t.Error(err)
	}
	// Webhooks only require their own certificate.
	if _, err := config.Parse("f.yaml", []byte(province+"http: {listen: '0.0.0.0:7402', tls: {cert: c, key: k}}\n"), none); err != nil {
		t.Error(err)
	}
}

// TestParseJudgesAddressesThatNameNoMachine: an address that other machines can't connect to is an error if
// the group has such members, and otherwise a warning.
func TestParseJudgesAddressesThatNameNoMachine(t *testing.T) {
	const tls = "tls: {cert: c, key: k, ca: a, trustDomain: example.com}\n"
	for _, tt := range []struct{ name, raft, fabric, want, doubt string }{
		{"alone", "listen: '0.0.0.0:7401', advertise: '10.0.0.1:7401'", "listen: '0.0.0.0:7400'", "", "fabric.advertise is 0.0.0.0:7400, which other machines can't connect to"},
		{"alone, IPv6", "listen: '[::]:7401'", "listen: '[::]:7400', advertise: 'hq-a:7400'", "", "raft.advertise is [::]:7401"},
		{"with others", "listen: '0.0.0.0:7401', advertise: '10.0.0.1:7401', members: {hq-a: '10.0.0.1:7401', hq-b: '10.0.0.2:7401'}", "listen: '0.0.0.0:7400'",
			`f.yaml:5: fabric.advertise: is "0.0.0.0:7400", which member hq-b on another machine can't connect to; write the HOST:PORT`, ""},
		{"with others, raft", "listen: '0.0.0.0:7401', members: {hq-a: '0.0.0.0:7401', hq-b: '10.0.0.2:7401'}", "listen: '10.0.0.1:7400'", `f.yaml:4: raft.advertise: is "0.0.0.0:7401"`, ""},
		{"all on one machine", "listen: '0.0.0.0:7401', advertise: '10.0.0.1:7401', members: {hq-a: '10.0.0.1:7401', hq-b: '10.0.0.1:7411'}", "listen: '0.0.0.0:7400'", "", "fabric.advertise is 0.0.0.0:7400"},
		{"a scheme in the host", "listen: '10.0.0.1:7401'", "listen: '0.0.0.0:7400', advertise: '[https://hq-a]:7400'", `f.yaml:5: fabric.advertise: "[https://hq-a]:7400" is not a valid address; write HOST:PORT`, ""},
		{"no host", "listen: '10.0.0.1:7401'", "listen: ':7400'", `f.yaml:5: fabric.advertise: ":7400" is not a valid address; write HOST:PORT`, ""},
		{"as it should be", "listen: '0.0.0.0:7401', advertise: 'hq-a:7401', members: {hq-a: 'hq-a:7401', hq-b: 'hq-b:7401'}", "listen: '0.0.0.0:7400', advertise: 'hq-a:7400'", "", ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c, err := config.Parse("f.yaml", []byte("site: hq-a\ngroup: hq\ndataDir: /d\nraft: {"+tt.raft+"}\nfabric: {"+tt.fabric+"}\nregistry: {type: none}\n"+tls), none)
			if (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
				t.Fatalf("got %v, want %q", err, tt.want)
			}
			if err != nil {
				return
			}
			if doubts := strings.Join(c.Doubts(), "\n"); (doubts == "") != (tt.doubt == "") || !strings.Contains(doubts, tt.doubt) {
				t.Errorf("doubts: %q, want %q", doubts, tt.doubt)
			}
		})
	}
}

// TestDoubts_UsernameClaim: only an administrator knows which claim people can't change, so any choice ends the warning.
func TestDoubts_UsernameClaim(t *testing.T) {
	for claim, want := range map[string]bool{"": true, "email": false, "sub": false} {
		oidc := "oidc: {issuer: 'https://login.example.com', clientID: fanout, usernameClaim: '" + claim + "'}\n"
		c, err := config.Parse("f.yaml", []byte(embedded+oidc), none)
		if err != nil {
			t.Fatal(err)
		}
		if doubts := strings.Join(c.Doubts(), "\n"); strings.Contains(doubts, "another person's roles") != want {
			t.Errorf("with the claim %q: %q", claim, doubts)
		}
	}
}

func TestDoubts(t *testing.T) {
	for _, tt := range []struct{ old, new, want string }{
		{"fanoutd\n", "fanoutd\n", ""},
		{"fanoutd\n", "fanoutd\u00a0\n", `dataDir is "/var/lib/fanoutd\u00a0", which starts or ends with an invisible character; remove it`},
		{"raft:\n", "raft:\n  members: {gd-a: 127.0.1.1:7401, gd-b: 127.0.1.1:7401}\n", "raft.members has the address 127.0.1.1:7401 for both gd-a and gd-b, so the group can't start; give each member its own address"},
		{"http://127.0.0.1:5000", "http://127.0.0.1:5000\n  username: u\n  passwordFile: p", ""},
		{"http://127.0.0.1:5000", "https://registry.example\n  username: u\n  passwordFile: p", ""},
		{"http://127.0.0.1:5000", "http://registry.example\n  username: u\n  passwordFile: p", "registry.url is http://registry.example, so the registry's password is sent unencrypted; use https"},
		{"spool: 2GiB", "spool: 32MiB", "limits.spool is 32 MiB, so most layers that must fit into it are transferred in small parts, which is slower; set it to at least 256 MiB, or better, to more than the largest layer"},
	} {
		c, err := config.Parse("f.yaml", []byte(strings.Replace(province, tt.old, tt.new, 1)), none)
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Join(c.Doubts(), "\n"); got != tt.want {
			t.Errorf("got %q, want %q", got, tt.want)
		}
	}
}

// TestOpenRegistry: an embedded registry to which other machines may push without a login is a warning.
func TestOpenRegistry(t *testing.T) {
	t.Parallel()
	const tls = "tls: {cert: c, key: k, ca: a, trustDomain: example.com}\n"
	for _, tt := range []struct {
		keys string // of the registry
		open bool
	}{
		{"listen: '0.0.0.0:5000'", true},
		{"listen: ':5000', tls: {cert: c, key: k}", true},
		{"listen: '127.0.0.1:5000'", false},
		{"listen: '0.0.0.0:5000', auth: {htpasswd: f}", false},
		{"listen: '0.0.0.0:5000', auth: {anonymousPull: true}", false},
	} {
		text, _, _ := strings.Cut(embedded, "registry:")
		c, err := config.Parse("f.yaml", []byte(text+"registry: {type: embedded, "+tt.keys+"}\n"+tls), none)
		if err != nil {
			t.Fatal(err)
		}
		if doubts := strings.Join(c.Doubts(), "\n"); c.OpenRegistry() != tt.open || strings.Contains(doubts, "everybody can push") != tt.open {
			t.Errorf("%s: open %v, doubts %q", tt.keys, c.OpenRegistry(), doubts)
		}
	}
}

func TestParseExpandsEnvironment(t *testing.T) {
	in := strings.Replace(province, "gd-a", "${SITE}", 1) + "# ${NOT_LOOKED_AT}\n"
	c, err := config.Parse("f.yaml", []byte(in), func(k string) (string, bool) { return "gd-b", k == "SITE" })
	if err != nil || c.Site != "gd-b" {
		t.Fatalf("site %v, error %v", c, err)
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(province))
	f.Add([]byte("site: {a: [b"))
	f.Add([]byte("\xFF\xFEs\x00i\x00t\x00e\x00"))
	f.Add([]byte("site: \xC9\xEE\xDB\xDA"))
	f.Add([]byte("raft:\n\tlisten: x\nsite:\u00a0a"))
	f.Add([]byte("raft: {members: {a: b}}\nlimits: {spool: 1e9TiB}"))
	f.Fuzz(func(t *testing.T, data []byte) {
		c, err := config.Parse("f", data, none)
		if (c == nil) == (err == nil) {
			t.Fatal("either a configuration or an error")
		}
	})
}

package main

import (
	"regexp"
	"strings"
	"testing"

	"google.golang.org/grpc"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func TestToken_Helm(t *testing.T) {
	const (
		install = "helm install sz deploy/helm/fanout -n fanout --create-namespace --set join.enabled=true,replicas=1 --set-string '"
		upgrade = "helm upgrade sz deploy/helm/fanout -n fanout --reuse-values --set join.enabled=true,"
		asks    = "join.addresses={hq-a:7400,hq-b:7400},join.authorities={SUM},"
	)
	for _, tt := range []struct {
		members, flags string
		line, refusal  string
		hosts          string // of the token
	}{
		{flags: "--site sz-0 --image fanout:1 --registry-host sz.example.com", hosts: "sz.example.com", line: install +
			"image=fanout:1,fullnameOverride=sz,group=hq/sz,registry.type=embedded,expose.hosts={sz.example.com}," + asks + "join.tokens.sz-0=TOKEN'"},
		{flags: "--site sz-0 --image fanout:1", line: install +
			"image=fanout:1,fullnameOverride=sz,group=hq/sz," + asks + "join.tokens.sz-0=TOKEN'"},
		{members: "sz-0", flags: "--site sz-1", hosts: "old.example.com",
			line: upgrade + "replicas=2 --set-string 'expose.hosts={old.example.com}," + asks + "join.tokens.sz-1=TOKEN'"},
		{members: "sz-0 sz-1 sz-2", flags: "--site sz-0", hosts: "old.example.com",
			line: upgrade + "replicas=3 --set-string 'expose.hosts={old.example.com}," + asks + "join.tokens.sz-0=TOKEN'"},
		{members: "sz-0", flags: "--site sz-0 --registry-host new.example.com", hosts: "new.example.com",
			line: upgrade + "replicas=1 --set-string 'expose.hosts={new.example.com}," + asks + "join.tokens.sz-0=TOKEN'"},
		{members: "old-fanout-0", flags: "--site old-fanout-0 --release old --registry-host new.example.com", hosts: "new.example.com",
			line: strings.Replace(upgrade, " sz ", " old ", 1) + "replicas=1 --set-string 'expose.hosts={new.example.com}," + asks +
				"join.tokens.old-fanout-0=TOKEN'"},

		{members: "old-fanout-0", flags: "--site old-fanout-0", refusal: "--registry-host is missing"},
		{flags: "--site sz-a --image fanout:1", refusal: "such as sz-0"},
		{flags: "--site sz-1 --image fanout:1", refusal: "begins with the pod sz-0"},
		{flags: "--site sz-0", refusal: "--image"},
		{members: "sz-a", flags: "--site sz-0 --image fanout:1", refusal: "sz-a, which is not a pod of the release sz"},
		{members: "sz-0 sz-1", flags: "--site sz-0 --image fanout:1", refusal: "has several pods already"},
	} {
		group := &adminv1.TreeGroup{Group: "hq/sz"}
		for _, site := range strings.Fields(tt.members) {
			url := "https://old.example.com:30500"
			if strings.HasPrefix(site, "old-fanout-") {
				url = "http://" + site + ".old-fanout-members.fanout.svc:5000"
			}
			group.Members = append(group.Members, &adminv1.TreeMember{Site: site, RegistryType: "embedded", RegistryUrls: []string{url}})
		}
		var asked *adminv1.CreateTokenRequest
		server := onSocket(t, &fake{
			tree: func(_ *adminv1.TreeRequest, s grpc.ServerStreamingServer[adminv1.TreeResponse]) error {
				return s.Send(&adminv1.TreeResponse{Groups: []*adminv1.TreeGroup{{Group: "hq"}, group}})
			},
			createToken: func(r *adminv1.CreateTokenRequest) (*adminv1.CreateTokenResponse, error) {
				asked = r
				return &adminv1.CreateTokenResponse{Addresses: []string{"hq-a:7400", "hq-b:7400"}, Authorities: [][]byte{make([]byte, 32)},
					Token: &catalogv1.JoinToken{Key: r.GetKey(), Group: r.GetGroup(), Site: r.GetSite(), RegistryHosts: r.GetRegistryHosts()}}, nil
			},
		})
		r := runCtl(t, strings.Fields("--server "+server+" token create --helm --group hq/sz "+tt.flags)...)
		if tt.refusal != "" {
			if r.code == exitOK || !strings.Contains(r.err, tt.refusal) || asked != nil {
				t.Errorf("%s: %+v, want no token, and %q", tt.flags, r, tt.refusal)
			}
			continue
		}
		line := strings.Replace(r.out, "sha256:"+strings.Repeat("00", 32), "SUM", 1)
		line = regexp.MustCompile("[0-9a-f]{32}").ReplaceAllString(line, "TOKEN")
		if line != tt.line+"\n" || strings.Join(asked.GetRegistryHosts(), ",") != tt.hosts || !asked.GetShareHosts() {
			t.Errorf("%s: %+v\ngot  %swant %s\nfor %v", tt.flags, r, line, tt.line, asked)
		}
	}
}

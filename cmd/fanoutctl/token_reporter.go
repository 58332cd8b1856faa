package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/auth/reporter"
	"github.com/fanout-io/fanout/pkg/join"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// printReporterToken creates and prints the token of a reporter, a program that tells a site which images run
// at a cluster. With text output, only the token is written to stdout, so that it can be redirected to a file.
func (a *app) printReporterToken(ctx context.Context, c *client.Client, name, group string) error {
	token := reporter.NewToken()
	req := &adminv1.CreateTokenRequest{Group: group, Reporter: token.Stored(name)}
	resp, err := client.Call(ctx, c.CreateToken, req)
	if err != nil {
		return err
	}

	doc := view.NewToken{
		SchemaVersion: view.SchemaVersion,
		ID:            join.TokenID(req.Reporter.Key),
		Group:         resp.GetToken().GetGroup(),
		Site:          "reporter/" + name,
		Token:         string(token),
		Command:       "fanoutctl report --server " + strings.Join(resp.GetAddresses(), ",") + " --token-file reporter.token",
	}
	if a.flags.output != "table" {
		return a.print(doc)
	}

	fmt.Fprintf(a.stderr, "Token %s can report to %s. It is shown only now.\nSave it as reporter.token, and run:\n  %s %s\n",
		doc.ID, screen.Clean(doc.Group), screen.Clean(doc.Command), "--healthy NAME@DIGEST")
	_, err = fmt.Fprintln(a.stdout, token)
	return err
}

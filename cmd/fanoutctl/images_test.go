package main

import (
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/fanout-io/fanout/pkg/catalog"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestImages_Project: a user gives a project, and gets the command that lists its repositories.
func TestImages_Project(t *testing.T) {
	t.Parallel()
	server := onSocket(t, &fake{images: func(r *adminv1.ImagesRequest, s grpc.ServerStreamingServer[adminv1.ImagesResponse]) error {
		if !catalog.MatchPatterns([]string{r.GetRepository()}, nil, "team/web") {
			return nil
		}
		return s.Send(&adminv1.ImagesResponse{Ref: "team/web:1"})
	}})
	const hint = "run: fanoutctl images 'team/**'\n"
	for repository, want := range map[string]string{"team": hint, "team/": hint, "team/web": "", "other": "", "other/*": "", "team/**": ""} {
		r := runCtl(t, "--server", server, "images", repository)
		if r.code != 0 || !strings.HasSuffix(r.err, want) || want == "" && r.err != "" {
			t.Errorf("%s: %+v", repository, r)
		}
	}
}

func TestImages_PartialCatalog(t *testing.T) {
	t.Parallel()
	server := onSocket(t, &fake{images: func(_ *adminv1.ImagesRequest, s grpc.ServerStreamingServer[adminv1.ImagesResponse]) error {
		s.SetTrailer(metadata.Pairs("fanout-partial-catalog", "1"))
		return nil
	}})
	if r := runCtl(t, "--server", server, "images", "-o", "json"); r.code != 0 || !strings.Contains(r.err, "partial catalog") {
		t.Errorf("%+v", r)
	}
}

package main

import (
	"context"
	"errors"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/plan"
	"github.com/fanout-io/fanout/pkg/view"
)

// errSeveralRegions means that the user has to choose a region.
var errSeveralRegions = errors.New("permission denied: you may view several regions, but not all groups")

// retryInRegion runs call, and repeats it for the user's own region if the user may not view the whole fabric.
// A region is a group together with all groups below it.
//
// call must take the group of its request from *group. If *group is empty and the agent denies permission,
// retryInRegion looks up the regions that the user has a role for. If there is exactly one, it sets *group to
// that region and runs call again. If there are several, it returns an error that asks the user to choose.
func retryInRegion(ctx context.Context, c *client.Client, group *string, call func() error) error {
	err := call()
	if *group != "" || status.Code(err) != codes.PermissionDenied {
		return err
	}

	regions := fetchOwnRegions(ctx, c)
	switch len(regions) {
	case 0:
		return err
	case 1:
		*group = regions[0]
		return call()
	}
	return &advice.Error{
		What: errSeveralRegions.Error(),
		Err:  errors.Join(err, errSeveralRegions),
		Hint: "Name one of them: " + view.Clean(strings.Join(regions, ", ")),
	}
}

// fetchOwnRegions returns the sorted regions for which the user has a role, except those inside another one.
// It returns none if the agent can't be asked.
func fetchOwnRegions(ctx context.Context, c *client.Client) (regions []string) {
	// A binding gives a role to users, for some groups. A regional user gets only their own bindings.
	resp, _ := fetchAccess(ctx, c)
	var paths []string
	for _, b := range resp.GetAccess().GetBindings() {
		for _, pattern := range b.GetGroups() {
			// Only PATH and PATH/** name a single region.
			if path := strings.TrimSuffix(pattern, "/**"); !plan.IsPattern(path) {
				paths = append(paths, path)
			}
		}
	}
	slices.Sort(paths)
	paths = slices.Compact(paths)

	for _, path := range paths {
		isAbovePath := func(other string) bool { return other != path && grouppath.Within(path, other) }
		if !slices.ContainsFunc(paths, isAbovePath) {
			regions = append(regions, path)
		}
	}
	return regions
}

// callInRegion is retryInRegion for a call with a single response. group must point to the field of req that
// names the group.
func callInRegion[Request, Response any](
	ctx context.Context, c *client.Client, method func(context.Context, *Request, ...grpc.CallOption) (*Response, error),
	req *Request, group *string,
) (resp *Response, err error) {
	err = retryInRegion(ctx, c, group, func() error {
		resp, err = client.Call(ctx, method, req)
		return err
	})
	return resp, err
}

package client

import (
	"context"
	"crypto/rand"
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/pkg/catalog"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// PartialAnswerError returns an error if the agent has answered without the leader of its group, because such
// an answer may be incomplete. noLeaderReason is the reason in that answer. If noLeaderReason is empty, the
// answer is complete, and the result is nil.
func PartialAnswerError(noLeaderReason string) error {
	if noLeaderReason == "" {
		return nil
	}
	return errors.New("the output shows only what this agent knows itself: " + screen.Clean(noLeaderReason))
}

// Fabric implements replication.Fabric with calls to an agent. The commands that replace Harbor's replication
// rules by fanout use it to read and change the fabric.
type Fabric struct{ Agent *Client }

// Tree returns all groups and sites. It fails if the agent can't reach the leader of its group.
func (f Fabric) Tree(ctx context.Context) (tree *adminv1.TreeResponse, err error) {
	err = ReceiveEach(ctx, ResponseTimeout, f.Agent.Tree, &adminv1.TreeRequest{}, func(r *adminv1.TreeResponse) error {
		tree = r
		noLeaderReason := r.GetNoRoot()
		return PartialAnswerError(noLeaderReason)
	})
	return tree, err
}

// Group returns the settings and subscriptions of the group with the given path.
func (f Fabric) Group(ctx context.Context, path string) (*adminv1.DescribeResponse, error) {
	return Call(ctx, f.Agent.Describe, &adminv1.DescribeRequest{Name: "group/" + path})
}

// Images returns the refs of the images in the catalog.
func (f Fabric) Images(ctx context.Context) (refs []catalog.Ref, err error) {
	err = ReceiveEach(ctx, ResponseTimeout, f.Agent.Images, &adminv1.ImagesRequest{}, func(r *adminv1.ImagesResponse) error {
		ref, err := catalog.ParseRef(r.GetRef())
		refs = append(refs, ref)
		return err
	})
	return refs, err
}

// Access returns the table with the grants and takeovers. A takeover records that fanout delivers some
// repositories in place of one of Harbor's replication rules.
func (f Fabric) Access(ctx context.Context) (*catalogv1.Access, error) {
	r, err := Call(ctx, f.Agent.Access, &adminv1.AccessRequest{})
	return r.GetAccess(), err
}

// Pending calls handlePage with each page of the refs that a site has reported as different from the catalog.
func (f Fabric) Pending(ctx context.Context, site string, handlePage func(*adminv1.PendingResponse)) error {
	req := &adminv1.PendingRequest{Site: site, All: true}
	return ReceiveEach(ctx, ResponseTimeout, f.Agent.Pending, req, func(r *adminv1.PendingResponse) error {
		handlePage(r)
		return nil
	})
}

// ServedDigests returns the digest that the registry of a site serves now for each ref. It omits the refs that
// were not looked up in the registry.
func (f Fabric) ServedDigests(ctx context.Context, site string, refs []string) (map[string]string, error) {
	// The nonce makes the site look the refs up in its registry now.
	req := &adminv1.ReceiptsRequest{Site: site, Refs: refs, Nonce: []byte(rand.Text())}
	resp, err := Call(ctx, f.Agent.Receipts, req)

	served := map[string]string{}
	// A receipt is the site's statement about one ref. Asked means that the site has looked the ref up in its
	// registry, and Shown is the digest that the registry serves.
	for _, receipt := range resp.GetReceipts() {
		if receipt.GetAsked() {
			served[receipt.GetRef()] = receipt.GetShown()
		}
	}
	return served, err
}

// Publish publishes the image that the registries of headquarters serve for a ref. It does not wait for the
// delivery. A ref that is deleted or in a rollout is skipped without an error.
func (f Fabric) Publish(ctx context.Context, ref catalog.Ref) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	stream, err := f.Agent.Publish(ctx, &adminv1.PublishRequest{Ref: ref.String()})
	if err == nil {
		_, err = stream.Recv() // the first message confirms the publish; later messages are about the delivery
	}
	// The agent answers NOT_FOUND or FAILED_PRECONDITION for a ref that is deleted or in a rollout.
	if code := status.Code(err); code == codes.NotFound || code == codes.FailedPrecondition {
		return nil
	}
	return err
}

// TakeOver lets sites in shadow mode deliver repositories, in place of Harbor's replication rule with the
// given name.
func (f Fabric) TakeOver(ctx context.Context, name string, sites, repositories []string) error {
	_, err := Call(ctx, f.Agent.TakeOver, &adminv1.TakeOverRequest{Rule: name, Sites: sites, Repositories: repositories})
	return err
}

// GiveBack ends the takeover of the replication rule with the given name.
func (f Fabric) GiveBack(ctx context.Context, name string) error {
	_, err := Call(ctx, f.Agent.TakeOver, &adminv1.TakeOverRequest{Rule: name, Undo: true})
	return err
}

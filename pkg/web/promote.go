package web

import (
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/names/rolloutid"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// The page promotes an image with two requests, as "fanoutctl promote" does. The first is a dry run. Its answer has the
// preview, and the form for the second request. That form names the previewed digest, so a later push to the tag changes
// nothing. It also has the ID of the new rollout, so it starts only one rollout, however often it is sent.

// promotionDocument is the answer to the verbs "preview" and "promote".
type promotionDocument struct {
	view.Promotion
	// Confirm is the form for the verb "promote" that starts what a preview describes. It is nil unless the document
	// is the preview of a new rollout.
	Confirm map[string]string `json:"confirm,omitempty"`
}

// startRequestOf returns the request for a form with the fields "ref", "as" and "plan".
func startRequestOf(form url.Values) *adminv1.StartRolloutRequest {
	return &adminv1.StartRolloutRequest{
		Refs:       strings.Fields(form.Get("ref")),
		As:         strings.TrimSpace(form.Get("as")),
		StoredPlan: form.Get("plan"),
		// If the same rollout is running already, the page leads to it. So a retry is also safe at an older agent,
		// which ignores the ID.
		AcceptRunning: true,
	}
}

func startChange(verb string, req *adminv1.StartRolloutRequest) Change {
	return Change{verb, adminv1.AdminService_StartRollout_FullMethodName, req, &adminv1.StartRolloutResponse{}}
}

// previewChange returns the dry run of the promotion in a form. Its results are like those of changeOf.
func previewChange(verb string, form url.Values) (Change, error) {
	req := startRequestOf(form)
	req.DryRun = true
	// If the rollout exists already, the preview is the only request. It must then publish new signatures.
	req.PublishReferrers = true

	change := startChange(verb, req)
	if len(req.GetRefs()) == 0 {
		return change, status.Error(codes.InvalidArgument, "no ref is named; write REPOSITORY:TAG")
	}
	return change, nil
}

// promoteChange returns the start of the promotion in a form, which must be the field Confirm of a preview. Its
// results are like those of changeOf.
func promoteChange(verb string, form url.Values) (Change, error) {
	req := startRequestOf(form)
	req.RolloutId = form.Get("id")

	change := startChange(verb, req)
	if req.GetRolloutId() == "" || !allHaveDigests(req.GetRefs()) {
		return change, status.Error(codes.InvalidArgument, "a promotion needs the digest and the ID from its preview")
	}
	return change, nil
}

// allHaveDigests reports whether there are refs, and each has the form REPOSITORY:TAG@DIGEST.
func allHaveDigests(refs []string) bool {
	for _, ref := range refs {
		_, digest, _ := strings.Cut(ref, "@")
		if !catalog.ValidDigest(digest) {
			return false
		}
	}
	return len(refs) > 0
}

// promotionOf returns the document for the response to a preview or to a start.
func promotionOf(req *adminv1.StartRolloutRequest, resp *adminv1.StartRolloutResponse) promotionDocument {
	now := time.Now()
	doc := promotionDocument{Promotion: view.PromotionOf(resp, req.GetDryRun(), &now)}
	if !req.GetDryRun() || resp.GetExisting() {
		return doc
	}

	var refs []string
	for _, ref := range slices.Concat(doc.Refs, doc.Unchanged) {
		refs = append(refs, ref.Source+"@"+ref.Digest)
	}
	doc.Confirm = map[string]string{
		"ref":  strings.Join(refs, " "),
		"as":   req.GetAs(),
		"plan": req.GetStoredPlan(),
		"id":   rolloutid.New(),
	}
	return doc
}

// listPlans returns the document of /api/v1/plans. It asks through the reader's Changes, so that the agent checks the
// reader's roles as it does for "fanoutctl get plans".
func listPlans(r *http.Request, reader *Reader) (any, error) {
	resp := &adminv1.PlansResponse{}
	call := Change{"plans", adminv1.AdminService_Plans_FullMethodName, &adminv1.PlansRequest{}, resp}
	if err := reader.changes().Make(r.Context(), call); err != nil {
		return nil, err
	}
	return view.PlansOf(resp.GetPlans()), nil
}

package diagnose

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
)

// readyTimeout limits the time for the readiness checks. The leader that asks for them waits a little longer.
const readyTimeout = 8 * time.Second

// Readiness checks whether this site could receive the content of a rollout now. needs describes that content,
// with one entry for each image. The response also contains the figures from which the caller estimates the
// duration.
func (d *Doctor) Readiness(ctx context.Context, needs []*adminv1.Need) *adminv1.ReadyResponse {
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()

	resp := &adminv1.ReadyResponse{Site: d.Config.Site, Group: d.Config.Group}
	if d.Registry == nil {
		return resp // a witness receives nothing
	}

	resp.Rate = d.Fetcher.LinkRate()
	for _, n := range needs {
		resp.ExpectedSaving += d.ImageSaving(n.GetRepository(), n.GetBytes())
	}

	// The tags of a rollout are moved in batches of wait.ParallelSteps. The site serves a mix of old and new
	// images until the last batch is done.
	numBatches := (len(needs) + wait.ParallelSteps - 1) / wait.ParallelSteps
	resp.MixedSeconds = d.Registry.TagTime.Get().Seconds() * float64(numBatches)

	ping := d.CheckRegistryAnswers(ctx)
	checks := []Check{ping, d.checkSpoolSpace(needs)}
	if d.Config.Registry.Type == "embedded" {
		checks = append(checks, d.checkRegistrySpace(ctx, needs))
	}
	if d.Config.Registry.Type == registry.TypeHarbor && ping.State == CheckOK {
		checks = append(checks, d.checkQuotas(ctx, needs)...)
	}

	for _, c := range checks {
		resp.Checks = append(resp.Checks, c.Message())
	}
	return resp
}

// CheckRegistryAnswers pings the registry now. It ignores the result of the last regular check.
func (d *Doctor) CheckRegistryAnswers(ctx context.Context) Check {
	begin := time.Now()
	err := d.Registry.Ping(ctx)
	if err == nil {
		return pass("registry", "it answered in "+time.Since(begin).Round(time.Millisecond).String())
	}
	return d.registryFailed("registry", err, fixLogin)
}

// checkSpoolSpace checks whether the disk has room for the largest blob to pass through the spool, where the
// agent keeps the blobs that it fetches.
func (d *Doctor) checkSpoolSpace(needs []*adminv1.Need) Check {
	const name = "spool"
	largestBlob := int64(0)
	for _, n := range needs {
		if hasMissingBytes := n.GetBytes() > 0; hasMissingBytes {
			largestBlob = max(largestBlob, n.GetLargest())
		}
	}

	used, _ := d.Spool.Usage()
	// A blob that does not fit into the spool as a whole passes in parts, which need only WindowRoom.
	neededRoom := min(largestBlob, d.Spool.WindowRoom(largestBlob))
	freeBytes, known := local.FreeSpace(d.Env, d.Config.DataDir)
	if !known {
		return Unknown(name, "the free space of "+d.Config.DataDir+" can't be determined")
	}

	text := fmt.Sprintf("%s has %s left, and the spool holds %s", d.Config.DataDir, phrase.Bytes(freeBytes),
		phrase.Bytes(used))
	// The bytes in the spool count as available, since they are evicted when space is needed.
	if freeBytes+used < neededRoom+d.Disk.MinSpoolBytes() {
		return Fail(name, text+"; a blob of "+phrase.Bytes(neededRoom)+" must pass through it",
			"free space on the disk of "+d.Config.DataDir)
	}
	return pass(name, text)
}

// checkRegistrySpace checks whether the content fits on the disk of the embedded registry.
func (d *Doctor) checkRegistrySpace(ctx context.Context, needs []*adminv1.Need) Check {
	const name = "registry's disk"
	neededBytes := int64(0)
	for _, n := range needs {
		neededBytes += n.GetBytes()
	}

	dir := d.Config.Registry.Data
	freeBytes, known := local.FreeSpace(d.Env, dir)
	if !known {
		return Unknown(name, "the free space of "+dir+" can't be determined")
	}

	text := fmt.Sprintf("%s has %s left", dir, phrase.Bytes(freeBytes))
	if missingBytes := d.Disk.WouldLack(ctx, neededBytes); missingBytes > 0 {
		return Fail(name, fmt.Sprintf("%s; %s would be added", text, phrase.Bytes(neededBytes)),
			"free space on the disk of "+dir+": at least "+phrase.Bytes(freeBytes+missingBytes)+" are needed")
	}
	return pass(name, text)
}

// checkQuotas checks whether the content fits into the quotas of Harbor's projects. It returns one check for
// each project.
func (d *Doctor) checkQuotas(ctx context.Context, needs []*adminv1.Need) []Check {
	neededBytes := map[string]int64{}
	repoByProject := map[string]string{}
	for _, n := range needs {
		project := d.Explainer.ProjectHere(n.GetRepository())

		// Content that is only mounted from another repository counts against the quota, too. So take the highest of
		// three estimates: the caller's figure for the quota, the bytes to fetch, and the bytes to mount from this
		// site's private copy of the image.
		bytesToMount := d.Registry.BytesToMount(n.GetRepository(), n.GetDigest())
		neededBytes[project] += max(n.GetCounted(), n.GetBytes(), bytesToMount)
		repoByProject[project] = n.GetRepository()
	}

	projects := slices.Sorted(maps.Keys(neededBytes))
	return inParallel(len(projects), func(i int) Check {
		project := projects[i]
		return d.checkQuota(ctx, project, repoByProject[project], neededBytes[project])
	})
}

// checkQuota checks whether neededBytes fit into the quota of a project. repo is any repository of that
// project.
func (d *Doctor) checkQuota(ctx context.Context, project, repo string, neededBytes int64) Check {
	name := "quota of project " + project
	quota, err := d.Registry.Quota(ctx, repo)
	switch {
	case errors.Is(err, registry.ErrNotFound):
		return Unknown(name, "the project does not exist yet; it is created with Harbor's default quota when content arrives")
	case errors.Is(err, registry.ErrDenied), errors.Is(err, registry.ErrUnauthorized):
		return Unknown(name, "this account may not read it; docs/install/harbor.md#rights-of-the-robot-account describes the right for it")
	case err != nil:
		return Unknown(name, d.Explainer.Summarize(err))
	case quota.Limit < 0:
		return pass(name, phrase.Bytes(quota.Used)+" are used; there is no limit")
	}

	text := fmt.Sprintf("%s of %s are used", phrase.Bytes(quota.Used), phrase.Bytes(quota.Limit))
	if neededBytes > quota.Limit-quota.Used {
		return Fail(name, fmt.Sprintf("%s, and up to %s would be added", text, phrase.Bytes(neededBytes)),
			"raise the quota to "+phrase.Bytes(quota.Used+neededBytes)+", or delete what is not needed there")
	}
	return pass(name, text)
}

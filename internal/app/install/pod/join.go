package pod

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"time"

	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/join"
	"github.com/fanout-io/fanout/pkg/tree"
)

const (
	// usedTokenFile is a file in Pod.Dir. It has the ID of the token with which the site has joined, or of a
	// later token that was refused.
	usedTokenFile = "used-token"
	// pollInterval is the time between two checks of the volume and of the chart's files.
	pollInterval = 2 * time.Second
	// attemptTimeout limits one attempt to join. The next attempt uses the values that the chart has by then.
	attemptTimeout = 30 * time.Second
	// refusedPause is the time to wait before a token that headquarters has refused is tried again.
	refusedPause = time.Minute
)

// Joiner turns a pod into a site, with the join token that the Helm release has for the pod. In this file,
// "release" always means the values of that Helm release. They can change while the pod runs, so the operator
// can add a token for a pod that is already waiting.
type Joiner struct {
	*Pod
	Dial   join.Dialer
	Logger *slog.Logger
}

// Run blocks until the pod is a site, and then returns nil. If the pod is a site from the start, Run only tries
// a new token, if there is one. It returns an error if ctx ends, or if the release can't be read.
func (j *Joiner) Run(ctx context.Context) error {
	release, err := j.Release()
	if err != nil {
		return err
	}
	if j.IsSite() {
		j.rejoin(ctx, release)
		return ctx.Err()
	}
	return j.joinUntilSite(ctx, release)
}

// joinUntilSite tries to join until the pod is a site, and logs what it is waiting for. The pod also becomes a
// site without joining, when "fanoutctl init" or "fanoutctl restore" writes its files.
func (j *Joiner) joinUntilSite(ctx context.Context, release *Release) error {
	var (
		failed       failedAttempt // the zero value makes the first attempt due
		loggedReason string        // the same reason is not logged twice in a row
	)
	for !j.IsSite() {
		if failed.isRetryDue(release) {
			err := j.join(ctx, release)
			if err == nil {
				return nil
			}
			failed = failedAttempt{release: release, retryAt: time.Now().Add(retryPause(err))}

			if reason := err.Error(); reason != loggedReason && ctx.Err() == nil {
				j.Logger.Warn("this pod is not a site yet, and waits", "reason", reason, "to_do", j.advice(release, err))
				loggedReason = reason
			}
		}

		if err := wait.For(ctx, pollInterval); err != nil {
			return err
		}
		current, err := j.Release()
		if err != nil {
			return err
		}
		release = current
	}
	return nil
}

// failedAttempt describes the last attempt to join.
type failedAttempt struct {
	release *Release // the release that the attempt has used
	retryAt time.Time
}

// isRetryDue reports whether to try again now. A changed release may have a new token, so it is tried at once.
func (f failedAttempt) isRetryDue(current *Release) bool {
	return !reflect.DeepEqual(current, f.release) || time.Now().After(f.retryAt)
}

// retryPause returns how long to wait after an attempt to join has failed with err.
func retryPause(err error) time.Duration {
	if errors.Is(err, join.ErrNoAnswer) {
		return 0 // try again at the next poll
	}
	return refusedPause // any other error is likely to last
}

// errNoToken is the error of a pod that can't try to join, because it has no token.
var errNoToken = errors.New("it has no certificate, and the release has no token for it")

// join makes one attempt to join with the pod's token.
func (j *Joiner) join(ctx context.Context, release *Release) error {
	if release.Tokens[j.Name] == "" {
		return errNoToken
	}

	enrollment := &join.Enrollment{
		Site: join.Site{
			Dir:           j.Dir,
			Group:         release.Group,
			Name:          j.Name,
			Host:          j.Host(release),
			RegistryHosts: release.RegistryHosts,
		},
		Addresses: release.Addresses,
		Dial:      j.Dial,
		// The pod may already have a configuration, as it does in rejoin.
		Again: true,
	}
	if err := enrollment.ParseFlags(release.Tokens[j.Name], release.Authorities); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	if _, err := enrollment.Enroll(ctx); err != nil {
		return err
	}
	j.Logger.Info("this pod has joined", "site", j.Name, "group", release.Group)

	if enrollment.NewMember {
		if err := j.dropOldLog(); err != nil {
			return err
		}
	}
	j.markTokenUsed(release)
	return nil
}

// dropOldLog removes the raft log and the store of a pod that its group has accepted as a new member. Such a
// log is from an earlier group of the same name, or from a group that has removed the pod. With that log, the
// pod would wait forever for the members in it. The registry keeps its images.
func (j *Joiner) dropOldLog() error {
	members, err := tree.MembersIn(j.DataDir)
	if err != nil {
		return nil // the agent repairs a log that can't be read
	}
	if len(members) < 2 {
		return nil // the log names no other member to wait for
	}

	j.Logger.Info("this pod starts with an empty raft log, and keeps its images")
	// startedFile shows that the agent has run before. Remove it, or the agent would report the empty data
	// directory as lost data.
	startedFile := filepath.Join(j.Dir, "started-"+j.Name)
	// peersFile has the known addresses of the old members.
	peersFile := filepath.Join(j.Dir, "peers-"+j.Name+".json")

	// The log is removed last, so that the next call still finds it after a crash, and repeats these steps.
	return errors.Join(
		os.RemoveAll(startedFile),
		os.RemoveAll(peersFile),
		os.RemoveAll(filepath.Join(j.DataDir, "store")),
		os.RemoveAll(filepath.Join(j.DataDir, "raft")),
	)
}

// rejoin gets a new certificate for a pod that is already a site, if the release has a new token for it. That
// is how a site returns after a revocation, or gets other host names. rejoin makes only one attempt, since the
// site's registry must serve in any case.
func (j *Joiner) rejoin(ctx context.Context, release *Release) {
	// If the file can't be read, the token counts as new.
	usedTokenID, _ := os.ReadFile(filepath.Join(j.Dir, usedTokenFile))
	hasNewToken := release.Tokens[j.Name] != "" && j.tokenID(release) != string(usedTokenID)
	if !hasNewToken {
		return
	}

	err := j.join(ctx, release)
	if err == nil {
		return
	}

	j.Logger.Warn("the pod's new token was not used, so the site keeps its certificate", "reason", err,
		"to_do", j.advice(release, err)+"; then delete this pod")
	// Record a refused token, so that the next start skips it. If no agent has answered, the next start tries
	// the token again.
	if !errors.Is(err, join.ErrNoAnswer) {
		j.markTokenUsed(release)
	}
}

// markTokenUsed records that the pod's token must not be tried again. If the record is lost, the next start
// asks headquarters once more.
func (j *Joiner) markTokenUsed(r *Release) {
	if err := atomicfile.Replace(filepath.Join(j.Dir, usedTokenFile), []byte(j.tokenID(r)), 0o600); err != nil {
		j.Logger.Warn("the use of the token was not noted", "error", err)
	}
}

// tokenID returns the ID of the token that the release has for this pod.
func (j *Joiner) tokenID(r *Release) string { return join.TokenID(join.Token(r.Tokens[j.Name]).Key()) }

// advice returns instructions for the operator after an attempt to join has failed with err.
func (j *Joiner) advice(r *Release, err error) string {
	switch {
	case errors.Is(err, join.ErrNoAnswer):
		return "the pod must reach an address in the value join.addresses, and most of the group's pods must run; if they " +
			"have lost their volumes, see 'A group that has lost most of its volumes' in docs/install/kubernetes.md"
	case r.MayCreateFabric():
		return fmt.Sprintf("for a new fabric, run 'kubectl -n %s exec %s -- fanoutctl init'; for one that has lost its "+
			"headquarters, restore the backup as docs/operate/backup.md says", r.Namespace, j.Name)
	}
	return "at headquarters, run '" + r.TokenCommand(j.Name) + "', and then here the line that it prints"
}

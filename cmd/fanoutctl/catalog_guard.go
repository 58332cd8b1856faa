package main

import (
	"bytes"
	"context"
	"fmt"
	"net/url"
	"os"
	"slices"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/app/install/backup"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/catalog"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// The functions in this file protect the operator from losing data when a catalog is saved or restored.
//
// They compare catalogs by their position, which is an epoch and a revision. A restored catalog gets a new epoch, and
// remembers the earlier epochs as its ancestors. A headquarters that starts again without a restore has an unrelated
// epoch.

// catchUp asks the agent to catch up with the leader of its group. If the agent answers that it can't, catchUp
// prints a warning and reports that the catalog may be stale. The caller should still save the catalog, because
// this member may be the last one that is left.
func (a *app) catchUp(ctx context.Context, c *client.Client) (mayBeStale bool) {
	// Confirm makes the agent contact its leader. If that fails, the response has the reason in Unavailable,
	// but only if the request also sets Members.
	v, err := client.Call(ctx, c.Version, &adminv1.VersionRequest{Members: true, Confirm: true})
	if err != nil || v.GetUnavailable() == "" {
		return false // If the agent does not answer, the download that follows reports the error.
	}

	fmt.Fprintf(a.stderr, "Warning: the catalog of %s may be out of date: %s\nIf another member works, run the command there.\n",
		screen.Clean(v.GetSite()), screen.Clean(v.GetUnavailable()))
	return true
}

// protectFile must be called before newCatalog overwrites the named file. A daily backup job keeps running
// after headquarters has lost its data, and must not destroy the file that the restore needs.
//
// It returns an error, so that the job fails, if the file must stay in place. It may also move the file aside, so
// that both catalogs are kept.
func (a *app) protectFile(name string, newCatalog *checkedCatalog) error {
	oldCatalog := readSavedCatalog(name)
	if oldCatalog == nil || oldCatalog.Position().GetEpoch() == "" {
		return nil // The file has no catalog, or one without any history, so there is nothing to protect.
	}

	oldPosition := oldCatalog.Position()
	newPosition := newCatalog.Position()

	// The file has images, and the agent's catalog is unrelated to it: headquarters may have lost its data.
	// Revision 0 means that nothing has been published yet.
	fileHasImages := oldPosition.GetRevision() > 0
	if fileHasImages && !newCatalog.sharesHistory(oldCatalog) {
		return keptFileError(fmt.Sprintf("%s has a catalog of epoch %s, and the agent's catalog does not continue that one",
			name, oldPosition.GetEpoch()))
	}

	// Founded is true only for a catalog that was saved at headquarters.
	if oldCatalog.Founded() && !newCatalog.Founded() {
		return keptFileError(name + " has the catalog of headquarters, and this agent does not")
	}

	// A file of another epoch may have data that the new catalog lacks, so keep both. The agent's catalog may
	// have been restored from the wrong backup, and even a file without images may have settings.
	if oldPosition.GetEpoch() != newPosition.GetEpoch() {
		return a.moveAside(name, oldPosition)
	}

	// The agent lags behind its leader, and the file is newer than the agent's catalog.
	if newCatalog.mayBeStale && newPosition.GetRevision() < oldPosition.GetRevision() {
		return keptFileError(fmt.Sprintf("%s has the catalog at revision %d, but the agent has only revision %d",
			name, oldPosition.GetRevision(), newPosition.GetRevision()))
	}
	return nil
}

// keptFileError returns the error for a saved catalog that must not be overwritten.
func keptFileError(reason string) error {
	return &advice.Error{
		What: reason,
		Hint: "The file was kept. If headquarters has lost its data, restore it: see docs/operate/backup.md.\n" +
			"To save the agent's catalog anyway, move the file away, or name another one.",
	}
}

// moveAside renames a saved catalog by appending its epoch and revision to the file name, and prints the new
// name.
func (a *app) moveAside(name string, at *catalogv1.Position) error {
	name, err := fileToReplace(name)
	if err != nil {
		return err
	}

	aside := fmt.Sprintf("%s.%s-%d", name, url.QueryEscape(at.GetEpoch()), at.GetRevision())
	if err := os.Rename(name, aside); err != nil {
		return err
	}

	fmt.Fprintf(a.stderr, "The earlier file is of another epoch, and may have what this catalog lacks.\n"+
		"It was kept as %s. Delete it when you no longer need it.\n", screen.Clean(aside))
	return nil
}

// sharesHistory reports whether two catalogs have an epoch in common.
func (c *checkedCatalog) sharesHistory(other *checkedCatalog) bool {
	own := c.epochs()
	return slices.ContainsFunc(other.epochs(), func(epoch string) bool { return slices.Contains(own, epoch) })
}

// epochs returns the current epoch of the catalog, and the earlier epochs from which it was restored.
func (c *checkedCatalog) epochs() []string {
	epochs := []string{c.Position().GetEpoch()}
	for _, a := range c.Ancestors() {
		epochs = append(epochs, a.GetPosition().GetEpoch())
	}
	return epochs
}

// readSavedCatalog returns the catalog in a file from "backup" or "catalog save". It returns nil if the file
// has no catalog that could be restored.
func readSavedCatalog(name string) *checkedCatalog {
	if info, err := os.Stat(name); err != nil || !info.Mode().IsRegular() {
		return nil
	}

	f, err := os.Open(name)
	if err != nil {
		return nil
	}
	defer f.Close()

	in, err := backup.CatalogIn(f)
	if err != nil {
		return nil
	}
	saved, err := checkCatalog(in)
	if err != nil {
		return nil
	}
	return &saved
}

// listStoppedRollouts prints the rollouts that were running when the catalog was saved. A restore stops them.
func (a *app) listStoppedRollouts(saved checkedCatalog) {
	for _, r := range saved.Rollouts() {
		if !catalog.Ended(r) {
			fmt.Fprintf(a.stderr, "The restore has stopped a rollout. To see it, run: fanoutctl rollout show %s\n", screen.Clean(r.GetId()))
		}
	}
}

// currentAuthority returns the CA with which headquarters issues certificates, or nil if none is known.
func currentAuthority(ctx context.Context, c *client.Client) *catalogv1.Authority {
	r, err := client.Call(ctx, c.Access, &adminv1.AccessRequest{})
	if err != nil {
		return nil // The CA is needed only for a warning, which must not prevent a restore.
	}
	return r.GetAccess().GetAuthority()
}

// warnOfOtherAuthority prints a warning if the CA in the restored catalog differs from the current CA of
// headquarters, as it does after a new "init". That is not an error: the CA may have been rotated, or its key
// may be lost.
func (a *app) warnOfOtherAuthority(saved, current *catalogv1.Authority) {
	if saved == nil || current == nil || bytes.Equal(saved.GetKey(), current.GetKey()) {
		return
	}
	fmt.Fprintln(a.stderr, `Warning: this headquarters has another CA than the saved one. Unless "fanoutctl ca rotate" made it,
the existing sites and users can't connect. To get the old CA back, stop the agent, move its configuration
directory away, move raft and store out of its dataDir, and run "fanoutctl restore" with a backup.
Without a backup of the keys, all sites and users must join again.`)
}

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/advice"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// undo gives the repositories back: first the sites stop, then Harbor begins. A site without the shadow mode would not
// stop.
func (all cutovers) undo(ctx context.Context) error {
	for _, x := range all {
		x.findTaken()
	}
	for _, x := range all {
		if err := all.checkUndo(x); err != nil {
			return err
		}
	}
	var replaced cutovers
	for _, x := range all {
		if len(x.taken) == 0 && x.rule.policy.Enabled { // what ends with the other rules may be about its images
			for _, t := range x.replication.delivering(x.rule) {
				if !x.replication.isForeign(t) {
					x.taken = append(x.taken, t.name)
				}
			}
		}
		if len(x.taken) > 0 {
			replaced = append(replaced, x)
		}
	}
	if len(replaced) > 0 {
		if err := replaced.giveBack(ctx); err != nil {
			if problem := new(advice.Problem); !errors.As(err, &problem) { // that says it itself
				replaced.inHarbor().tellUnfinished("Run the command again.")
			}
			return err
		}
	}
	docs := make([]view.Cutover, len(all))
	for i, x := range all {
		docs[i] = x.document()
		if x.deleted {
			docs[i].Undone, docs[i].Deleted, docs[i].Waiting, docs[i].Live = true, true, x.waiting, x.replication.fabric.live(x.sites)
			continue
		}
		docs[i].Ended = x.replication.earlier(x.rule)
		docs[i].Undone, docs[i].Disabled, docs[i].Unchanged = true, x.disabledBefore(), len(x.taken) == 0
	}
	return all.print(docs)
}

// checkUndo returns an error if fanout would go on delivering images that Harbor sends after the undo, in place of other rules
// of this Harbor.
func (all cutovers) checkUndo(x *cutover) error {
	if x.deleted || len(x.taken) == 0 && !x.rule.policy.Enabled {
		return nil
	}
	r := x.replication
	others := all.others(x.rule, r.replaced)
	names := namesOf(others)
	var more []string
	for _, t := range r.delivering(x.rule) {
		ends := slices.ContainsFunc(all, func(y *cutover) bool { return slices.Contains(y.taken, t.name) })
		if name := r.title(t); !ends && !r.isForeign(t) && !slices.Contains(names, name) {
			more = append(more, name)
		}
	}
	if len(names)+len(more) == 0 {
		return nil
	}
	return &advice.Problem{What: fmt.Sprintf("fanout has also replaced %s, which sends repositories of %s to the same place",
		strings.Join(append(names, more...), ", "), x.rule.policy.Name),
		Hint: "Harbor and fanout would both deliver them. Undo them together: " + all.command(others, r.replaced, more...) + " --undo"}
}

// inHarbor returns the rules that Harbor has.
func (all cutovers) inHarbor() cutovers {
	return slices.DeleteFunc(slices.Clone(all), func(x *cutover) bool { return x.deleted })
}

// findTaken finds under which names fanout has replaced the rule, or was about to, and where.
func (x *cutover) findTaken() {
	if x.rule.policy.ReplacedAs() != "" {
		x.taken = []string{x.name}
	}
	sites := slices.Clone(x.sites)
	var former []takeover
	if !x.deleted {
		former = x.replication.former(x.rule)
	}
	for _, t := range x.replication.takeovers {
		if t.name == x.name || slices.ContainsFunc(former, func(f takeover) bool { return f.name == t.name }) {
			x.taken, sites = append(x.taken, t.name), append(sites, t.sites...)
		}
	}
	for _, m := range x.replication.fabric.members() {
		if as := x.takenOverAs(m); len(as) > 0 {
			x.taken = append(x.taken, as...)
			sites = append(sites, m.Site)
		}
	}
	slices.Sort(x.taken)
	slices.Sort(sites)
	x.taken, x.sites = slices.Compact(x.taken), slices.Compact(sites)
}

// end ends the takeover that has a name.
func (x *cutover) end(ctx context.Context, name string) error {
	req := &adminv1.TakeOverRequest{Rule: name, Undo: true}
	_, err := client.Call(ctx, x.fabric.TakeOver, req)
	return err
}

// giveBack ends the takeovers under all of their names, and enables the rules.
func (all cutovers) giveBack(ctx context.Context) error {
	inHarbor := all.inHarbor()
	for _, m := range all[0].replication.fabric.members() {
		if m.Mode == "" && slices.ContainsFunc(inHarbor, func(x *cutover) bool { return slices.Contains(x.sites, m.Site) }) {
			return &advice.Problem{What: m.Site + " is not in shadow mode, and would deliver beside Harbor",
				Hint: `Set "mode: shadow" in its configuration, restart its agent, and run the command again.`}
		}
	}
	for _, x := range inHarbor {
		if err := x.disable(ctx); err != nil { // again, if somebody has enabled it or removed the note
			return err
		}
	}
	for _, x := range all {
		for _, name := range x.taken {
			if err := x.end(ctx, name); err != nil {
				return err
			}
		}
	}
	for _, x := range all {
		waiting, err := x.waitForSites(ctx, func(m view.Member) bool {
			return !slices.ContainsFunc(x.taken, func(name string) bool { return takenOver(m, name) })
		})
		if err != nil {
			return err
		}
		if x.waiting = waiting; len(waiting) > 0 && len(inHarbor) > 0 {
			return &advice.Problem{What: fmt.Sprintf("%s can't be reached, and may not know yet that Harbor has these repositories again; disabled until then: %s",
				strings.Join(waiting, ", "), strings.Join(inHarbor.names(), ", ")), Hint: "Run the command again when the sites are back.", Err: errors.New("unreachable")}
		}
	}
	if err := inHarbor.checkForeign(); err != nil {
		return err
	}
	for _, x := range inHarbor {
		if err := x.harbor.Restore(ctx, x.rule.policy.ID); err != nil {
			return err
		}
	}
	return nil
}

// checkForeign returns an error if fanout still delivers images of the rules in place of other Harbors' rules. Only those
// Harbors know how to enable them.
func (all cutovers) checkForeign() error {
	var names, commands []string
	for _, x := range all {
		for _, t := range x.replication.delivering(x.rule) {
			ended := slices.ContainsFunc(all, func(y *cutover) bool { return slices.Contains(y.taken, t.name) }) // by another address of this Harbor
			if x.replication.isForeign(t) && !ended && !slices.Contains(names, t.name) {
				names, commands = append(names, t.name), append(commands, x.replication.undoCommand(t))
			}
		}
	}
	if len(names) == 0 {
		return nil
	}
	return &advice.Problem{What: fmt.Sprintf("fanout still delivers these images in place of rules of other Harbors: %s; disabled until that ends: %s",
		strings.Join(names, ", "), strings.Join(all.names(), ", ")),
		Hint: "Give them back, too, and then run this command again:\n  " + strings.Join(append(commands, all.command(nil, nil)+" --undo"), "\n  ")}
}

package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/advice"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

const (
	// cutoverPoll is the time between two questions to Harbor or the fabric.
	cutoverPoll = time.Second
	// compareAtOnce is how many images are compared at headquarters at the same time.
	compareAtOnce = 16
)

func (a *app) harborCutoverCommand() *cobra.Command {
	var f *harborFlags
	var sites []string
	var undo, yes bool
	cmd := &cobra.Command{
		Use:   "cutover RULE... --url URL",
		Short: "Replace replication rules of Harbor, or give them back",
		Long: `Disable replication rules in Harbor, wait until their last runs have ended, and let fanout deliver their
repositories. The sites stay in shadow mode for all others. If fanout would deliver more or less than a rule,
the command says so, and changes nothing without --yes. Rules that send the same repositories to one place are
replaced together.

With --undo, fanout stops first, and then the rules are enabled again, unless they were disabled before. Run the
command again if it was interrupted; in between, nothing is delivered. If somebody has deleted a rule in Harbor,
fanout only stops.

If another Harbor sends the same repositories back, cut its rule over, too.`,
		Example: `  fanoutctl harbor cutover to-guangdong --url https://harbor.example.com
  fanoutctl harbor cutover to-guangdong nightly --url https://harbor.example.com
  fanoutctl harbor cutover to-guangdong --url https://harbor.example.com --undo`,
		Args: args(1, most, "the name of at least one RULE"), ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.talkWithHarbor(cmd, f, func(ctx context.Context, h *harbor.Client, c *client.Client) error {
				r, err := readReplication(ctx, h, c)
				if err != nil {
					return err
				}
				var all cutovers
				slices.Sort(args)
				for _, name := range slices.Compact(args) {
					x := &cutover{a: a, harbor: h, fabric: c, replication: r, sites: sites}
					if err := x.find(name, undo); err != nil {
						return err
					}
					if all = append(all, x); len(sites) > 0 && x.rule.destination != all[0].rule.destination {
						return wrongUsage("--site is for rules that send images to one registry", "Replace the others with another command.")
					}
				}
				if undo {
					return all.undo(ctx)
				}
				if err := all.check(ctx, yes); err != nil {
					return err
				}
				return all.run(ctx)
			})
		},
	}
	f = a.harborLogin(cmd)
	cmd.Flags().StringSliceVar(&sites, "site", nil, "sites to which the rule sends images (default: those with the registry that it names)")
	cmd.Flags().BoolVar(&undo, "undo", false, "give the repositories back to the rule")
	cmd.Flags().BoolVar(&yes, "yes", false, "replace the rule even if fanout delivers more or less")
	return cmd
}

// cutovers are the rules that a command replaces together.
type cutovers []*cutover

// cutover replaces one rule. Each step can be repeated, and Harbor and fanout never write at the same time.
//
// Harbor disables the rule and stores in one step under which name fanout replaces it, and also enables it and removes
// that note in one step. So after an interruption it is always known whether somebody else had disabled the rule.
type cutover struct {
	a      *app
	harbor *harbor.Client
	fabric *client.Client

	replication  *replication
	rule         rule
	name         string   // of the rule in the fabric
	deleted      bool     // Harbor does not have the rule
	sites        []string // that the rule sends images to
	repositories []string // patterns of names at headquarters
	taken        []string // names under which sites deliver in its place, or may do so, when the command began an undo
	waiting      []string // sites that can't be reached, and may not know yet of the undo
}

// find finds the rule, and what it is about. To undo it, Harbor need not have it.
func (x *cutover) find(name string, undo bool) error {
	policies := x.replication.policies
	i := slices.IndexFunc(policies, func(p harbor.Policy) bool { return p.Name == name }) // as in replication.rules
	if i < 0 {
		return x.findDeleted(name, undo)
	}
	x.rule = x.replication.rules[i]
	x.repositories, _, _ = x.rule.Patterns(x.replication.repositories())
	x.name = x.rule.name
	for _, site := range x.sites {
		if !slices.ContainsFunc(x.replication.fabric.members(), func(m view.Member) bool { return m.Site == site }) {
			return &advice.Problem{What: "there is no site " + site, Hint: "A site must join before a rule is replaced there. fanoutctl tree lists all sites."}
		}
	}
	if len(x.sites) == 0 {
		x.sites = x.rule.sites
	}
	x.rule.sites = x.sites
	return nil
}

// findDeleted finds what fanout delivers in place of a rule that Harbor does not have.
func (x *cutover) findDeleted(name string, undo bool) error {
	r := x.replication
	hint := "It has no rules."
	if names := namesOf(r.rules); len(names) > 0 {
		hint = "It has: " + strings.Join(names, ", ")
	}
	var deleted []string
	for _, t := range r.deleted() {
		if r.isForeign(t) {
			continue
		}
		title := r.title(t)
		if name != title && name != t.name {
			deleted = append(deleted, title)
			continue
		}
		if undo {
			x.rule, x.name, x.deleted = rule{policy: &harbor.Policy{Name: name}, name: t.name, sites: t.sites}, t.name, true
			x.sites, x.repositories = t.sites, t.repositories
			return nil
		}
		if r.isShadowed(t) {
			hint += "\nfanout still delivers in place of " + name + ". To end that, use --undo."
		}
	}
	if undo && len(deleted) > 0 {
		hint += "\nfanout also delivers in place of rules that it does not have: " + some(deleted)
	}
	return &advice.Problem{What: fmt.Sprintf("%s has no replication rule %q", x.harbor.URL(), name), Hint: hint}
}

// check returns an error if fanout can't replace the rules or, without yes, if it would do something else.
func (all cutovers) check(ctx context.Context, yes bool) error {
	var refusals []string
	for _, x := range all {
		name, address := x.rule.policy.Name, x.rule.destination
		if len(x.sites) == 0 {
			return &advice.Problem{What: fmt.Sprintf("%s sends images to %s, and no site has this registry", name, address),
				Hint: "Name the site with --site. fanoutctl tree --wide shows the registries."}
		}
		enabled := func(other rule) bool { return other.policy.Enabled }
		if others := all.others(x.rule, enabled); len(others) > 0 {
			return &advice.Problem{What: fmt.Sprintf("%s also sends repositories of %s to %s", strings.Join(namesOf(others), ", "), name, address),
				Hint: "Harbor would still put older images there. Replace them together: " + all.command(others, enabled)}
		}
		notes, _, err := x.replication.differences(ctx, x.rule)
		if err != nil {
			return err
		}
		if len(notes) > 0 {
			refusals = append(refusals, fmt.Sprintf("fanout would not do the same as %s:\n  - %s", name, strings.Join(notes, "\n  - ")))
		}
	}
	if len(refusals) == 0 || yes {
		return nil
	}
	return &advice.Problem{What: strings.Join(refusals, "\n"), Hint: "Nothing was changed. To continue anyway, use --yes."}
}

// others returns the rules that the command does not name, that match, and that overlap with a rule.
func (all cutovers) others(x rule, match func(rule) bool) []rule {
	return all[0].replication.overlapping(x, func(other rule) bool {
		return match(other) && !slices.ContainsFunc(all, func(y *cutover) bool { return y.rule.policy.ID == other.policy.ID })
	})
}

// names returns those of the rules in Harbor.
func (all cutovers) names() (names []string) {
	for _, x := range all {
		names = append(names, x.rule.policy.Name)
	}
	return names
}

// command returns the command for these rules, for others, and for all that match and overlap with one of those. deleted
// are names of rules that Harbor does not have.
func (all cutovers) command(others []rule, match func(rule) bool, deleted ...string) string {
	for i := 0; i < len(others); i++ { // the list grows
		for _, more := range all.others(others[i], match) {
			if !slices.ContainsFunc(others, func(x rule) bool { return x.policy.ID == more.policy.ID }) {
				others = append(others, more)
			}
		}
	}
	names := slices.Concat(all.names(), namesOf(others), deleted)
	return fmt.Sprintf("fanoutctl harbor cutover %s --url %s", strings.Join(names, " "), all[0].harbor.URL())
}

// run takes the repositories over: first Harbor stops, then headquarters publishes what is newest, and then the sites
// begin. So no tag goes back.
func (all cutovers) run(ctx context.Context) (err error) {
	var disabled cutovers
	for _, x := range all {
		if err = x.disable(ctx); err == nil || ctx.Err() != nil { // an interrupted request may have arrived
			disabled = append(disabled, x)
		}
		if err != nil {
			break
		}
	}
	if err == nil {
		err = all.takeOver(ctx)
	}
	if err != nil && len(disabled) > 0 {
		disabled.tellUnfinished("Run the command again, or with --undo to go back.")
	}
	return err
}

// tellUnfinished says how to go on after an error or an interruption.
func (all cutovers) tellUnfinished(how string) {
	if len(all) == 0 {
		return
	}
	fmt.Fprintf(all[0].a.stderr, "The change is not finished. Disabled in Harbor: %s. %s\n", screen.Clean(strings.Join(all.names(), ", ")), how)
}

// takeOver replaces the rules, which are disabled.
func (all cutovers) takeOver(ctx context.Context) error {
	var repositories []string
	for _, x := range all {
		if err := x.waitForRuns(ctx); err != nil {
			return err
		}
		repositories = append(repositories, x.repositories...)
	}
	if err := all[0].publish(ctx, repositories); err != nil {
		return err
	}
	for _, x := range all {
		req := &adminv1.TakeOverRequest{Rule: x.name, Sites: x.sites, Repositories: x.repositories}
		if _, err := client.Call(ctx, x.fabric.TakeOver, req); err != nil {
			return err
		}
	}
	for _, x := range all {
		for _, t := range x.replication.former(x.rule) {
			if err := x.end(ctx, t.name); err != nil {
				return err
			}
		}
	}
	docs := make([]view.Cutover, len(all))
	for i, x := range all {
		waiting, err := x.waitForSites(ctx, func(m view.Member) bool { return m.Mode == "" || takenOver(m, x.name) }) // without the mode it delivers everything
		if err != nil {
			return err
		}
		docs[i] = x.document()
		docs[i].Waiting, docs[i].Masters, docs[i].Ended = waiting, x.replication.masters(x.rule), x.replication.earlier(x.rule)
	}
	return all.print(docs)
}

// print prints one document for each rule.
func (all cutovers) print(docs []view.Cutover) error {
	a := all[0].a
	if len(docs) == 1 {
		return a.print(docs[0])
	}
	for _, doc := range docs {
		if err := a.printLine(doc); err != nil {
			return err
		}
	}
	return nil
}

// disable disables the rule, and notes why in Harbor.
func (x *cutover) disable(ctx context.Context) error {
	if x.disabledBefore() {
		return x.harbor.ReplaceDisabled(ctx, x.rule.policy.ID, x.name)
	}
	return x.harbor.Replace(ctx, x.rule.policy.ID, x.name)
}

// disabledBefore reports whether somebody had disabled the rule before fanout replaced it, and nobody has enabled it
// since.
func (x *cutover) disabledBefore() bool {
	switch p := x.rule.policy; {
	case p.Enabled:
		return false
	case p.ReplacedAs() != "":
		return p.DisabledBefore()
	}
	// Without a note, fanout has disabled it if sites deliver in its place, and nobody has created it again since.
	again := func(t takeover) bool { return t.of(x.rule) && !t.at.IsZero() && x.rule.policy.Created.After(t.at) }
	return slices.ContainsFunc(x.replication.takeovers, again) || !slices.ContainsFunc(x.replication.fabric.members(), func(m view.Member) bool { return len(x.takenOverAs(m)) > 0 })
}

func (x *cutover) document() view.Cutover {
	t := x.rule.policy.Trigger
	return view.Cutover{SchemaVersion: view.SchemaVersion, Rule: x.rule.policy.Name, Repositories: x.repositories, Sites: x.sites,
		Trigger: t.Type, Schedule: t.Settings.Cron}
}

// waitForRuns waits until no run of the rule can change the destination any more.
func (x *cutover) waitForRuns(ctx context.Context) error {
	told := false
	for {
		writes := false
		for e, err := range x.harbor.Executions(ctx, x.rule.policy.ID) {
			if err != nil {
				return err
			}
			if time.Since(e.Started) > 24*time.Hour && e.Status != "InProgress" {
				break // the others are older
			}
			writes = writes || e.MayWrite(time.Now())
		}
		if !writes {
			return nil
		}
		if !told {
			fmt.Fprintln(x.a.stderr, "The rule is disabled. Waiting for its last run; Harbor repeats a failed one for up to two minutes.")
			told = true
		}
		if err := pause(ctx); err != nil {
			return err
		}
	}
}

func pause(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(cutoverPoll):
		return nil
	}
}

// publish makes headquarters publish what its registries show of some repositories, if the catalog has something else.
func (x *cutover) publish(ctx context.Context, repositories []string) error {
	refs, err := readImages(ctx, x.fabric)
	if err != nil {
		return err
	}
	g, gctx := errgroup.WithContext(ctx)
	g.SetLimit(compareAtOnce)
	for _, ref := range refs {
		if !catalog.MatchPatterns(repositories, nil, ref.Repository) {
			continue
		}
		g.Go(func() error {
			ctx, cancel := context.WithCancel(gctx)
			defer cancel()
			stream, err := x.fabric.Publish(ctx, &adminv1.PublishRequest{Ref: ref.String()})
			if err == nil {
				_, err = stream.Recv() // it is published then, and its copies don't matter
			}
			switch status.Code(err) {
			case codes.NotFound, codes.FailedPrecondition: // it was deleted there, or a rollout has it
				return nil
			}
			return err
		})
	}
	return g.Wait()
}

// takenOverAs returns the names under which a site delivers in place of the rule. Before the names of Harbors were added,
// a rule was taken over by its own name alone.
func (x *cutover) takenOverAs(m view.Member) (names []string) {
	if takenOver(m, x.name) {
		names = append(names, x.name)
	}
	if own := x.rule.policy.Name; takenOver(m, own) && slices.Contains(x.sites, m.Site) {
		names = append(names, own)
	}
	return names
}

// takenOver reports whether a site delivers in place of a rule.
func takenOver(m view.Member, rule string) bool {
	return slices.Contains(strings.Split(m.TakenOver, ", "), rule)
}

// waitForSites waits until all sites that answer are ready. It returns the others.
func (x *cutover) waitForSites(ctx context.Context, ready func(view.Member) bool) (waiting []string, err error) {
	for {
		state, err := readFabric(ctx, x.fabric)
		if err != nil {
			return nil, err
		}
		waiting = nil
		answers := false
		for _, m := range state.members() {
			if slices.Contains(x.sites, m.Site) && (m.State == "unreachable" || !ready(m)) {
				waiting = append(waiting, m.Site)
				answers = answers || m.State != "unreachable"
			}
		}
		if !answers {
			return waiting, nil
		}
		if err := pause(ctx); err != nil {
			return nil, err
		}
	}
}

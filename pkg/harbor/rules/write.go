package rules

import (
	"fmt"
	"path"
	"strings"

	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// lineWidth is the column at which long comments are wrapped.
const lineWidth = 110

// render returns the content of the site's file. It writes the YAML line by line, because the values have
// comments that explain them or name their rules.
func (s *settings) render() []byte {
	var b strings.Builder
	s.writeHeader(&b)

	p := s.place
	line := func(format string, args ...any) { fmt.Fprintf(&b, format+"\n", args...) }
	line("mode: shadow # the agent compares and reports, and changes no registry. Remove it when all rules are cut over")

	line("registry:")
	line("  type: %s", p.kind)
	if p.isAPIAddress {
		line("  # set the registry's own address")
	}
	line("  url: %s", p.url)
	if p.insecure {
		line("  insecureSkipVerify: true # as in Harbor; better, set caFile")
	}
	if len(s.renames) > 0 {
		line("  names: # the names that the images have there already")
		for _, r := range s.renames {
			line("    - {match: %q, as: %q}", r.Match, r.As)
		}
	}

	if p.group.isHeadquarters {
		line("publish:")
		s.writeRepositories(&b)
		line("  existing: publish # also what was pushed before fanout")
		line("  deletes: %s", s.publishDeletes)
	} else {
		line("subscribe:")
		s.writeRepositories(&b)
		s.writeTags(&b)
		line("drift: # what to do about changes that somebody makes there: as Harbor's rules did")
		line("  changed: %s", s.driftChanged)
		line("  deleted: %s", s.driftDeleted)
	}

	line("holds: # an agent that is older than this fanoutctl may not know these keys")
	line("  staged: private # a release can't be pulled before its wave")
	if s.speed > 0 {
		line("limits:")
		line("  download: %s # for the whole site; in Harbor it was for each transfer", formatRate(s.speed))
	}
	return []byte(b.String())
}

// writeHeader writes the comment at the top of the file. The comment explains how to use the file, and lists
// the site's Harbor rules and the notes about how fanout differs from them.
func (s *settings) writeHeader(b *strings.Builder) {
	p := s.place
	comment := func(text string) { writeComment(b, "" /* indent */, text) }
	listItem := func(text string) { writeComment(b, "  " /* indent */, text) }
	// A command is not wrapped, so that it can be copied.
	command := func(text string) { b.WriteString("#   " + text + "\n") }
	file := File{Site: p.name}.Name()

	comment("Site " + p.name + " of group " + p.path() + ", as Harbor's replication rules have it.")
	// The first site of headquarters creates the fabric. All other sites join it.
	if p.group.isHeadquarters && p == p.group.places[0] {
		comment("Use it when the site is made. If that is on another machine, copy this file to it first:")
		command("fanoutctl init --site " + p.name + " --settings " + phrase.ShellQuote(path.Join(s.dir, file)))
		s.writeNameHint(b)
		comment("If the site exists, add these keys to its fanoutd.yaml, and restart its agent. Then run:")
		command("fanoutctl publish --existing")
	} else {
		comment("Use it when the site joins: copy this file to the site's machine. There, add --settings " + file + " to the line that " +
			"this prints at headquarters:")
		command("fanoutctl token create --group " + p.path() + " --site " + p.name)
		s.writeNameHint(b)
		comment("If the site exists, add these keys to its fanoutd.yaml, and restart its agent.")
	}

	comment("")
	comment("Rules:")
	for _, l := range s.rules {
		filters := strings.Join(l.nameFilters(), ", ")
		listItem(l.policy.Name + ": from " + l.from.name + " to " + l.to.name + ", " + filters + ", " + describeTrigger(l.policy))
	}
	for _, l := range s.replaced {
		listItem(l.policy.Name + ": replaced by fanout already")
	}

	if len(p.notes) > 0 {
		comment("")
		comment("What differs, or has no equivalent:")
		for _, n := range p.notes {
			listItem(n + ".")
		}
	}
	b.WriteString("\n")
}

// writeNameHint writes a comment that the user may choose another name for the site, if its name was derived
// from an address.
func (s *settings) writeNameHint(b *strings.Builder) {
	if s.place.hasDerivedName {
		writeComment(b, "", "Harbor has no name for this registry. Instead of "+s.place.name+" you can use another one in all commands.")
	}
}

// writeComment writes text as a YAML comment, wrapped at lineWidth. Continuation lines are indented by two
// more spaces.
func writeComment(b *strings.Builder, indent, text string) {
	line := "#" + indent
	for word := range strings.FieldsSeq(text) {
		if len(line)+len(word) >= lineWidth {
			b.WriteString(line + "\n")
			line = "#" + indent + "  "
		}
		line += " " + word
	}
	b.WriteString(strings.TrimRight(line, " ") + "\n")
}

// writeRepositories writes the key "repositories". Each pattern has a comment with the names of its rules.
func (s *settings) writeRepositories(b *strings.Builder) {
	b.WriteString("  repositories:\n")
	for _, p := range s.patterns {
		fmt.Fprintf(b, "    - %q # %s\n", p.text, strings.Join(p.rules, ", "))
	}
}

// describeTrigger returns a phrase for when a rule runs.
func describeTrigger(p *harbor.Policy) string {
	switch p.Trigger.Type {
	case harbor.TriggerScheduled:
		return "at " + p.Trigger.Settings.Cron
	case harbor.TriggerEvent:
		return "on each push"
	}
	return "by hand"
}

// formatRate converts a speed limit of Harbor, in units of 1024 bits per second, into the notation of fanout's
// configuration.
func formatRate(speed int) string {
	if speed%1024 == 0 {
		return fmt.Sprintf("%dMbps", speed/1024)
	}
	return fmt.Sprintf("%dkbps", speed)
}

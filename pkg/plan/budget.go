package plan

import (
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const (
	// maxBudgets is the largest number of budgets in a file.
	maxBudgets = 1024
	// maxPeriods is the largest number of periods in a schedule.
	maxPeriods = 64

	daysPerWeek    = 7
	minutesPerDay  = 24 * 60
	minutesPerWeek = daysPerWeek * minutesPerDay

	// allDays is the value of RatePeriod.Days with a bit for every day of the week.
	allDays = 1<<daysPerWeek - 1
)

// budgetReader reads the documents of a file of budgets. Its methods return no errors. They record them with
// fail and continue, so that one run finds several errors.
type budgetReader struct {
	zones     Zones
	parseRate func(string) (int64, error)
	warnings  []Warning
}

// ParseBudgets reads a file with one budget per document, and returns the budgets in the order of the file,
// which matters. name is the name of the file in errors, which have the same form as the errors of Parse.
//
// A budget limits the bandwidth of some groups by up to two weekly schedules: "link" for the link from the
// parent, and "children" for all links to the children together. A schedule is a list of periods, such as
// Mon-Fri from 08:00 to 19:00 at 2Mbps. Outside of all periods, there is no limit.
//
// parseRate parses a rate and returns it in bits per second. It returns a negative rate for no limit.
func ParseBudgets(
	name string, data []byte, zones Zones, parseRate func(string) (int64, error),
) ([]*catalogv1.Budget, []Warning, error) {
	src := &source{name: name}
	docs := src.documents(data)
	switch {
	case len(src.errors) > 0: // the file could not be decoded, and its error was already added
	case len(docs) == 0:
		src.fail(noLine, noKey, "is empty; write a budget. To remove one, run: fanoutctl budget delete NAME")
	case len(docs) > maxBudgets:
		src.fail(docs[maxBudgets].line, noKey, "has %d budgets; at most %d are allowed", len(docs), maxBudgets)
		docs = nil
	}

	r := budgetReader{zones: zones, parseRate: parseRate}
	var budgets []*catalogv1.Budget
	nameLines := map[string]int{}
	for _, doc := range docs {
		b := r.budget(doc)
		if first, twice := nameLines[b.Name]; twice && b.Name != "" {
			src.fail(doc.line, "metadata.name", "%s is also the name of the budget in line %d; give each budget its "+
				"own name", quote(b.Name), first)
		}
		nameLines[b.Name] = doc.line
		budgets = append(budgets, b)
	}

	if err := src.err(); err != nil {
		return nil, nil, err
	}
	return budgets, r.warnings, nil
}

// budget reads one document. It never returns nil, but the result is incomplete if the document has errors.
func (r *budgetReader) budget(doc value) *catalogv1.Budget {
	name, spec, ok := doc.header("Budget")
	b := &catalogv1.Budget{Name: name}
	if !ok {
		return b
	}
	o, ok := spec.object("groups", "selector", "timezone", "link", "children", "urgentExceeds")
	if !ok {
		return b
	}

	if !o.has("groups") && !o.has("selector") {
		o.fail("has neither groups nor selector; write one of them, such as groups: ['hq/*']")
	}
	if !o.has("link") && !o.has("children") {
		o.fail("has neither link nor children; write a schedule, such as link: [{rate: 2Mbps}]")
	}

	b.Groups = o.patterns("groups", "write paths or patterns such as [hq/guangdong, 'hq/hunan/*']", optionalKey)
	if v, found := o.get("selector"); found {
		b.MatchLabels = v.selector()
	}
	if v, found := o.get("urgentExceeds"); found {
		b.UrgentExceeds = v.boolean()
	}
	b.Link = r.schedule(o, "link", b)
	b.Children = r.schedule(o, "children", b)

	// The time zone matters only if a period does not cover the whole week.
	isPartOfWeek := func(p *catalogv1.RatePeriod) bool { return p.Days != allDays || p.To-p.From != minutesPerDay }
	if v, found := o.get("timezone"); found {
		b.Timezone = v.timezone(r.zones)
	} else if slices.ContainsFunc(slices.Concat(b.Link, b.Children), isPartOfWeek) {
		r.warn(spec, b, "has no timezone, so its days and times are in UTC; write one such as timezone: Asia/Shanghai")
	}
	return b
}

// warn adds a warning about the value v of the budget b.
func (r *budgetReader) warn(v value, b *catalogv1.Budget, text string) {
	r.warnings = append(r.warnings, Warning{
		File: v.src.name,
		Line: v.line,
		Key:  v.key,
		Text: "budget " + b.Name + ": " + text,
	})
}

// schedule reads the periods under a key. Where periods overlap, the first one applies. schedule warns of
// periods that never apply, and of a schedule that stops content all week.
func (r *budgetReader) schedule(o object, key string, b *catalogv1.Budget) (periods []*catalogv1.RatePeriod) {
	v, found := o.get(key)
	if !found {
		return nil
	}
	items, _ := v.list(maxPeriods, `write periods such as - {days: Mon-Fri, from: "08:00", to: "19:00", rate: 2Mbps}`)

	var covered [minutesPerWeek]bool // the minutes of the week that the periods so far cover
	stoppedMinutes := 0              // how many of them have the rate 0
	for _, item := range items {
		p := r.period(item)
		periods = append(periods, p)
		added := markMinutes(&covered, p)
		if added == 0 {
			r.warn(item, b, "this period has no effect, because earlier ones cover all of its time; write it first")
		}
		if p.Rate == 0 {
			stoppedMinutes += added
		}
	}

	if stoppedMinutes == minutesPerWeek {
		r.warn(v, b, "the rate is 0 all week, which stops content; for no limit, write unlimited")
	}
	return periods
}

// markMinutes marks the minutes of a period in covered, which begins on Sunday at 00:00. It returns how many
// of them were not marked before.
func markMinutes(covered *[minutesPerWeek]bool, p *catalogv1.RatePeriod) (added int) {
	to := p.To
	if to <= p.From {
		to += minutesPerDay // the period ends on the next day
	}

	for day := range uint32(daysPerWeek) {
		beginsOnDay := p.Days&(1<<day) != 0
		if !beginsOnDay {
			continue
		}
		for minute := p.From; minute < to; minute++ {
			// A period that begins on Saturday may end on Sunday, at the start of the week.
			at := (day*minutesPerDay + minute) % minutesPerWeek
			if !covered[at] {
				covered[at] = true
				added++
			}
		}
	}
	return added
}

// period reads one entry of a schedule. By default, a period covers all days and the whole day.
func (r *budgetReader) period(v value) *catalogv1.RatePeriod {
	p := &catalogv1.RatePeriod{Days: allDays, To: minutesPerDay}
	o, ok := v.object("days", "from", "to", "rate")
	if !ok {
		return p
	}

	if d, found := o.get("days"); found {
		p.Days = d.weekdays()
	}

	from, hasFrom := o.get("from")
	to, hasTo := o.get("to")
	if hasFrom && hasTo {
		// A period may end at 24:00, but must begin by 23:59.
		p.From = from.minuteOfDay(minutesPerDay - 1)
		p.To = to.minuteOfDay(minutesPerDay)
	} else if hasFrom || hasTo {
		v.fail("has only one of from and to; write both, or neither for the whole day")
	}

	p.Rate = r.rate(o)
	return p
}

// rate reads the required key "rate" of a period, in bits per second.
func (r *budgetReader) rate(period object) int64 {
	const fix = "write one such as 2Mbps, 0 to stop content, or unlimited"
	v, found := period.require("rate", fix)
	if !found {
		return 0
	}
	if v.node.Kind != yaml.ScalarNode || isNull(v.node) {
		v.fail("%s is not a rate; %s", v.display(), fix)
		return 0
	}

	rate, err := r.parseRate(v.node.Value)
	if err != nil {
		v.fail("%v", err)
	}
	return rate
}

// weekdays reads a day, a range of days, or a list of them. Bit 0 of the result is Sunday.
func (v value) weekdays() (bits uint32) {
	const fix = "write a day, a range or a list, such as Sat, Mon-Fri or [Mon, Wed-Fri]"
	items := []value{v}
	if v.node.Kind == yaml.SequenceNode {
		items, _ = v.list(daysPerWeek, fix)
	}

	dayNames := cronFields[cronDayOfWeek].names
	day := func(name string) int { return slices.Index(dayNames, strings.ToLower(name)) }
	for _, item := range items {
		first, last, ranged := strings.Cut(item.node.Value, "-")
		if !ranged {
			last = first
		}
		from := day(first)
		to := day(last)
		if from < 0 || to < 0 {
			item.fail("%s is not a day of the week; %s", item.display(), fix)
			continue
		}

		// A range may wrap around the end of the week, as in Fri-Mon.
		dayCount := (to-from+daysPerWeek)%daysPerWeek + 1
		for i := range dayCount {
			bits |= 1 << ((from + i) % daysPerWeek)
		}
	}
	return bits
}

var timeOfDay = regexp.MustCompile(`^(\d\d?):([0-5]\d)$`)

// minuteOfDay reads a time of day such as "08:30", and returns it in minutes since midnight. A result above
// maxMinute is an error.
func (v value) minuteOfDay(maxMinute int) uint32 {
	if m := timeOfDay.FindStringSubmatch(v.node.Value); m != nil {
		hour, _ := strconv.Atoi(m[1])
		minute, _ := strconv.Atoi(m[2])
		minute += 60 * hour
		if minute <= maxMinute {
			return uint32(minute)
		}
	}
	v.fail(`%s is not a time of day; write one from "00:00" to "%d:%02d"`, v.display(), maxMinute/60, maxMinute%60)
	return 0
}

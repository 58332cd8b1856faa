package plan

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// cron is a parsed cron expression, which describes a set of start times. For example, "0 1 * * 1-5" starts at
// 01:00 from Monday to Friday.
//
// The library github.com/robfig/cron would change what plans mean. It refuses 7 for Sunday, and treats "*/2"
// as a restricted day. Around a change of daylight saving time, it omits a start that the clocks skip, and
// repeats a start that they show twice.
type cron struct {
	// Each of these fields is a set of values, in which bit n stands for the value n.
	minute, hour, dayOfMonth, month, dayOfWeek uint64

	// eitherDay is true if a date needs to match only one of dayOfMonth and dayOfWeek. As in the cron daemon,
	// that applies if both fields are restricted, which means that neither starts with a star.
	eitherDay bool
}

// cronField describes one of the five fields of a cron expression.
type cronField struct {
	name     string
	min, max int
	// names are the names of the values, starting with the value min. They are nil if the values have no names.
	names []string
}

// These are the positions of the fields in a cron expression.
const (
	cronMinute = iota
	cronHour
	cronDayOfMonth
	cronMonth
	cronDayOfWeek
)

var cronFields = [5]cronField{
	cronMinute:     {name: "minute", min: 0, max: 59},
	cronHour:       {name: "hour", min: 0, max: 23},
	cronDayOfMonth: {name: "day of month", min: 1, max: 31},
	cronMonth: {
		name:  "month",
		min:   1,
		max:   12,
		names: []string{"jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"},
	},
	cronDayOfWeek: {name: "day of week", min: 0, max: 7, names: []string{"sun", "mon", "tue", "wed", "thu", "fri", "sat"}},
}

// maxDaysInMonth is the largest number of days of each month, January first.
var maxDaysInMonth = [12]int{31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31}

// searchYears limits the search for the next start. The rarest start is 29 February on a certain day of the
// week. Around the year 2100, there are 40 years between two such dates.
const searchYears = 41

// parseCron parses the five fields of a cron expression. It refuses an expression that matches no date.
func parseCron(s string) (cron, error) {
	words := strings.Fields(s)
	if len(words) != len(cronFields) {
		return cron{}, fmt.Errorf("%s has %d fields; write five: minute, hour, day of month, month, day of week",
			quote(s), len(words))
	}

	var bits [5]uint64
	for i, f := range cronFields {
		var err error
		if bits[i], err = f.parse(words[i]); err != nil {
			return cron{}, err
		}
	}

	c := cron{
		minute:     bits[cronMinute],
		hour:       bits[cronHour],
		dayOfMonth: bits[cronDayOfMonth],
		month:      bits[cronMonth],
		dayOfWeek:  bits[cronDayOfWeek],
		eitherDay:  words[cronDayOfMonth][0] != '*' && words[cronDayOfWeek][0] != '*',
	}

	// Both 0 and 7 mean Sunday, but time.Weekday has only 0. So move bit 7 to bit 0.
	if hasBit(c.dayOfWeek, 7) {
		c.dayOfWeek &^= 1 << 7
		c.dayOfWeek |= 1 << time.Sunday
	}

	if c.neverMatches() {
		return cron{}, fmt.Errorf("%s never matches, because its months don't have these days; write other days", quote(s))
	}
	return c, nil
}

// parse reads one field, and returns its values as a set of bits. A field is a list of *, N or N-M, each with
// an optional /STEP. As in the cron daemon, N/STEP runs from N to the largest value.
func (f cronField) parse(s string) (uint64, error) {
	var bits uint64
	for item := range strings.SplitSeq(s, ",") {
		part, stepText, hasStep := strings.Cut(item, "/")
		step := 1
		if hasStep {
			var err error
			step, err = parseSmallNumber(stepText)
			if err != nil || step < 1 || step > f.max {
				return 0, fmt.Errorf("%s is not a valid step for the %s; write one from 1 to %d", quote(stepText), f.name, f.max)
			}
		}

		from, to, err := f.parseRange(part, hasStep)
		if err != nil {
			return 0, err
		}

		for v := from; v <= to; v += step {
			bits |= 1 << v
		}
	}
	return bits, nil
}

// parseRange reads *, N or N-M, and returns the first and the last value. hasStep means that /STEP follows.
func (f cronField) parseRange(part string, hasStep bool) (from, to int, err error) {
	if part == "*" {
		return f.min, f.max, nil
	}

	first, last, isRange := strings.Cut(part, "-")
	if from, err = f.parseValue(first); err != nil {
		return 0, 0, err
	}
	if !isRange {
		if hasStep {
			return from, f.max, nil
		}
		return from, from, nil
	}

	if to, err = f.parseValue(last); err != nil {
		return 0, 0, err
	}
	if from > to {
		return 0, 0, fmt.Errorf("%s is not a valid range for the %s; write the smaller value first", quote(part), f.name)
	}
	return from, to, nil
}

// parseValue reads one value of the field, as a name or as a number.
func (f cronField) parseValue(s string) (int, error) {
	for i, name := range f.names {
		if strings.EqualFold(s, name) {
			return f.min + i, nil
		}
	}
	if n, err := parseSmallNumber(s); err == nil && n >= f.min && n <= f.max {
		return n, nil
	}
	return 0, fmt.Errorf("%s is not a valid %s; write %d to %d, or * for any", quote(s), f.name, f.min, f.max)
}

// parseSmallNumber reads one or two decimal digits.
func parseSmallNumber(s string) (int, error) {
	if len(s) > 2 {
		return 0, strconv.ErrRange
	}
	n, err := strconv.ParseUint(s, 10, 8)
	return int(n), err
}

func hasBit(bits uint64, v int) bool { return bits>>v&1 == 1 }

// neverMatches reports whether no date matches, such as 30 February.
func (c cron) neverMatches() bool {
	// With eitherDay, the day of the week alone is enough, and every month has each day of the week.
	if c.eitherDay {
		return false
	}
	for monthIndex, days := range maxDaysInMonth {
		daysOfMonth := uint64(1)<<(days+1) - 1 // a bit for each day that the month has
		if hasBit(c.month, monthIndex+1) && c.dayOfMonth&daysOfMonth != 0 {
			return false
		}
	}
	return true
}

// matchesDay reports whether a date matches the day of month and the day of week. It does not check the month.
func (c cron) matchesDay(d time.Time) bool {
	matchesDayOfMonth := hasBit(c.dayOfMonth, d.Day())
	matchesDayOfWeek := hasBit(c.dayOfWeek, int(d.Weekday()))
	if c.eitherDay {
		return matchesDayOfMonth || matchesDayOfWeek
	}
	return matchesDayOfMonth && matchesDayOfWeek
}

// next returns the first start after t, or the zero time if there is none within searchYears.
func (c cron) next(t time.Time, tz *time.Location) time.Time {
	// The dates are counted in UTC, where every day has 24 hours. The search begins at the date of t. A start
	// on an earlier date can't be after t, because a time that the clocks repeat counts only the first time.
	y, m, d := t.In(tz).Date()
	date := time.Date(y, m, d, 0, 0, 0, 0, time.UTC)
	end := date.AddDate(searchYears, 0, 0)

	for date.Before(end) {
		if !hasBit(c.month, int(date.Month())) {
			date = time.Date(date.Year(), date.Month()+1, 1, 0, 0, 0, 0, time.UTC)
			continue
		}
		if c.matchesDay(date) {
			if at, ok := c.nextOn(date, t, tz); ok {
				return at
			}
		}
		date = date.AddDate(0, 0, 1)
	}
	return time.Time{}
}

// nextOn returns the first start on a date that is after t, and reports whether there is one. date is midnight
// in UTC.
func (c cron) nextOn(date, t time.Time, tz *time.Location) (time.Time, bool) {
	instantOf := func(h, m int) time.Time {
		return firstInstant(date.Add(time.Duration(h)*time.Hour+time.Duration(m)*time.Minute), tz)
	}
	// Skip the date if even its last minute is not after t. The loop skips each hour in the same way.
	if !instantOf(23, 59).After(t) {
		return time.Time{}, false
	}

	for h := range 24 {
		if !hasBit(c.hour, h) || !instantOf(h, 59).After(t) {
			continue
		}
		for m := range 60 {
			if !hasBit(c.minute, m) {
				continue
			}
			if at := instantOf(h, m); at.After(t) {
				return at, true
			}
		}
	}
	return time.Time{}, false
}

// firstInstant returns the first instant at which the clocks of a time zone show a wall clock time. wall is
// that time, written as a time in UTC.
//
// If the clocks are put forward from 02:00 to 03:00, they skip 02:30, and the result is the instant of that
// change. If they are put back from 03:00 to 02:00, they show 02:30 twice, and the result is the earlier
// instant.
func firstInstant(wall time.Time, tz *time.Location) time.Time {
	// If the time is repeated or skipped, time.Date returns an instant close to it, on either side of the change.
	year, month, day := wall.Date()
	guess := time.Date(year, month, day, wall.Hour(), wall.Minute(), 0, 0, tz)
	previousChange, nextChange := guess.ZoneBounds()

	// If the clocks show another time at guess, they skip the wanted time. The result is then the instant of
	// that change.
	displayed := wallClock(guess)
	switch {
	case displayed.After(wall):
		return previousChange
	case displayed.Before(wall):
		return nextChange
	}
	if previousChange.IsZero() {
		return guess // the clocks have never been changed before
	}

	// If the previous change put the clocks back, they may already have shown the time before it. That would have
	// been earlier by the amount by which they were put back.
	_, offset := guess.Zone()
	_, previousOffset := previousChange.Add(-time.Nanosecond).Zone()
	putBackBy := time.Duration(previousOffset-offset) * time.Second
	earlier := guess.Add(-putBackBy)
	if earlier.Before(previousChange) && wallClock(earlier).Equal(wall) {
		return earlier
	}
	return guess
}

// wallClock returns the time that the clocks of u's time zone show at the instant u, written as a time in UTC.
func wallClock(u time.Time) time.Time {
	_, offset := u.Zone()
	return u.UTC().Add(time.Duration(offset) * time.Second)
}

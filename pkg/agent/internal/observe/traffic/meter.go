// Package traffic measures the link from a group to its parent: the bytes that have crossed it, its bandwidth
// limit, and the backlog that still has to cross it.
//
// Each member counts its own bytes, and the figures of a link are the sums over the group's members. They are
// not part of the health reports. The leader asks the members for them when a person requests them.
package traffic

import (
	"encoding/json"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fanout-io/fanout/internal/domain/budget"
	"github.com/fanout-io/fanout/internal/env"
)

const (
	// quarter is the period for which bytes are counted together. In every time zone, a day begins at a full
	// quarter of an hour of UTC.
	quarter        = 15 * time.Minute
	quartersPerDay = int64(24 * time.Hour / quarter)

	// maxDays limits the number of days that are kept. They must cover this month and the last one, which
	// together touch up to 63 days of UTC.
	maxDays = 66
	// oldMaxDays is the number of days that agents up to version 0.3.0 keep.
	oldMaxDays = 35

	// rateSeconds is the number of seconds over which the rate is averaged. A slow link needs several seconds
	// for one piece of a blob.
	rateSeconds = 10
	// bitsPerByte converts between bytes and bits. The rates of links and budgets are in bits per second.
	bitsPerByte = 8

	// dayPrefix is the prefix of the keys in the store. The number of the day follows it.
	dayPrefix = "link/"
)

// Values stores the counts across restarts. *store.Store implements it.
type Values interface {
	Values(prefix string) (map[string][]byte, error)
	PutValues(map[string][]byte) error
}

// day contains the counts of one day of UTC, for each quarter of an hour. It is stored as JSON.
type day struct {
	// In and Out are the bytes that were received and sent.
	In  [quartersPerDay]int64 `json:"in"`
	Out [quartersPerDay]int64 `json:"out"`
	// Limit is the highest rate that was allowed, in bits per second. An entry is nil if no rate was recorded.
	Limit [quartersPerDay]*int64 `json:"limit"`
	// Saved is the number of bytes that did not have to cross the link because of deltas.
	Saved [quartersPerDay]int64 `json:"saved,omitzero"`
	// Long is set if the day was created by an agent that keeps maxDays days, and not only oldMaxDays.
	Long bool `json:"long,omitempty"`
}

// Meter counts the bytes that this site exchanges with the groups above. It stores the counts in UTC, so they
// stay correct when the time zone of the budget changes. It is safe for concurrent use.
type Meter struct {
	store Values
	env   *env.Env

	mu sync.Mutex
	// days contains the counts, by the number of days since 1970.
	days map[int64]*day
	// unsaved contains the numbers of the days that have changed, or were removed, since the last save.
	unsaved map[int64]bool
	// recent is a ring buffer with the bytes that were received in each of the last seconds.
	recent [rateSeconds + 1]struct{ second, bytes int64 }
}

// OpenMeter returns a meter that continues with the counts in a store.
func OpenMeter(e *env.Env, store Values, logger *slog.Logger) (*Meter, error) {
	values, err := store.Values(dayPrefix)
	if err != nil {
		return nil, err
	}

	m := &Meter{env: e, store: store, days: map[int64]*day{}, unsaved: map[int64]bool{}}
	for key, value := range values {
		n, d, err := parseDay(key, value)
		if err != nil {
			logger.Warn("the stored byte counts of one day are damaged, and are left out", "error", err)
			continue
		}
		m.days[n] = d
	}
	return m, nil
}

// parseDay decodes a stored day. key is its number n, without dayPrefix.
func parseDay(key string, value []byte) (n int64, d *day, err error) {
	n, err = strconv.ParseInt(key, 10, 64)
	if err != nil {
		return 0, nil, err
	}
	d = new(day)
	return n, d, json.Unmarshal(value, d)
}

// dayAndQuarter returns the number n of the day that contains t, counted from 1970, and the index i of the
// quarter of an hour within that day.
func dayAndQuarter(t time.Time) (n, i int64) {
	q := max(t.Unix(), 0) / int64(quarter/time.Second)
	return q / quartersPerDay, q % quartersPerDay
}

// dayForUpdate returns the day that contains t, and the index of the quarter within it. It creates the day if
// necessary, and marks it as unsaved. m.mu must be held.
func (m *Meter) dayForUpdate(t time.Time) (*day, int64) {
	n, i := dayAndQuarter(t)

	if m.days[n] == nil {
		if len(m.days) >= maxDays {
			m.dropFarthestFrom(n)
		}
		m.days[n] = &day{Long: true}
	}

	m.unsaved[n] = true
	return m.days[n], i
}

// dropFarthestFrom removes the day that is farthest from the day with the number n. That is usually the earliest
// day. But it may be in the future, if the clock was wrong before. m.mu must be held.
func (m *Meter) dropFarthestFrom(n int64) {
	kept := slices.Sorted(maps.Keys(m.days))
	earliest := kept[0]
	latest := kept[len(kept)-1]

	farthest := earliest
	if latest-n > n-earliest {
		farthest = latest
	}
	delete(m.days, farthest)
	m.unsaved[farthest] = true
}

// add counts the bytes that were received and sent at the time now.
func (m *Meter) add(now time.Time, in, out int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	d, i := m.dayForUpdate(now)
	d.In[i] += int64(in)
	d.Out[i] += int64(out)

	r := &m.recent[uint64(now.Unix())%uint64(len(m.recent))]
	if r.second != now.Unix() { // the slot still has an earlier second
		r.second = now.Unix()
		r.bytes = 0
	}
	r.bytes += int64(in)
}

// AddSaved counts bytes that a delta has saved now.
func (m *Meter) AddSaved(bytes int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	d, i := m.dayForUpdate(m.env.Now())
	d.Saved[i] += bytes
}

// noteLimit records the rate that is allowed now, unless a higher rate was already recorded for this quarter
// of an hour. So a later change of the budget does not change the limits that are displayed for the past.
func (m *Meter) noteLimit(now time.Time, rate int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	d, i := m.dayForUpdate(now)
	// Replace the noted rate if it is the lower one. A plain comparison would get budget.Unlimited wrong.
	if noted := d.Limit[i]; noted == nil || budget.Lower(*noted, rate) == *noted {
		d.Limit[i] = &rate
	}
}

// rate returns the average bits per second that were received in the last rateSeconds complete seconds.
func (m *Meter) rate(now time.Time) (bits int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, r := range m.recent {
		if age := now.Unix() - r.second; age >= 1 && age <= rateSeconds {
			bits += bitsPerByte * r.bytes
		}
	}
	return bits / rateSeconds
}

// countsAt returns the counts of the quarter of an hour that contains t. limit is nil if no rate was recorded.
func (m *Meter) countsAt(t time.Time) (in, out int64, limit *int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if n, i := dayAndQuarter(t); m.days[n] != nil {
		return m.days[n].In[i], m.days[n].Out[i], m.days[n].Limit[i]
	}
	return 0, 0, nil
}

// totals returns the bytes that were sent and received on the day and in the month of now, up to that time. It
// uses the time zone of now.
func (m *Meter) totals(now time.Time) (today, month int64) {
	return m.sums(now, func(d *day, i int64) int64 { return d.In[i] + d.Out[i] })
}

// savings is like totals, for the bytes that deltas have saved.
func (m *Meter) savings(now time.Time) (today, month int64) {
	return m.sums(now, func(d *day, i int64) int64 { return d.Saved[i] })
}

// lastMonth returns the bytes and the savings of the month before now. bytes is nil if an agent up to version
// 0.3.0, which kept fewer days, may have removed days of that month.
func (m *Meter) lastMonth(now time.Time) (bytes *int64, saved int64) {
	begin := time.Date(now.Year(), now.Month()-1, 1, 0, 0, 0, 0, now.Location())
	if m.mayHaveDropped(begin) {
		return nil, 0
	}

	// At the last second of that month, its totals are complete.
	end := begin.AddDate(0, 1, 0).Add(-time.Second)
	_, total := m.totals(end)
	_, saved = m.savings(end)
	return &total, saved
}

// mayHaveDropped reports whether days since t may be missing because an old agent (up to version 0.3.0) has
// removed them. An old agent removes days only when it has oldMaxDays of them. So both of these must be true:
//   - All stored days are later than the day of t.
//   - Old agents created at least oldMaxDays of the stored days.
func (m *Meter) mayHaveDropped(t time.Time) bool {
	m.mu.Lock()
	defer m.mu.Unlock()

	first, _ := dayAndQuarter(t)
	oldAgentDays := 0
	for n, d := range m.days {
		if n <= first {
			return false
		}
		if !d.Long {
			oldAgentDays++
		}
	}
	return oldAgentDays >= oldMaxDays
}

// sums adds up a count over the quarters from the start of the day, and from the start of the month, until
// now. It uses the time zone of now.
func (m *Meter) sums(now time.Time, count func(d *day, i int64) int64) (today, month int64) {
	m.mu.Lock()
	defer m.mu.Unlock()

	// Go back from now. While t is still on the same day, the sum so far is also the sum of the day.
	for t := now; t.Month() == now.Month(); t = t.Add(-quarter) {
		if n, i := dayAndQuarter(t); m.days[n] != nil {
			month += count(m.days[n], i)
		}
		if t.Day() == now.Day() {
			today = month
		}
	}
	return today, month
}

// save stores the days that have changed. If that fails, the next call tries them again.
func (m *Meter) save() error {
	numbers, values := m.takeUnsaved()
	if len(values) == 0 {
		return nil
	}

	// m.mu is not held during the write, so that a slow disk does not delay the connections.
	if err := m.store.PutValues(values); err != nil {
		m.mu.Lock()
		defer m.mu.Unlock()
		maps.Copy(m.unsaved, numbers)
		return err
	}
	return nil
}

// takeUnsaved marks all days as saved. It returns the numbers of those that were not, and the values to store for
// them, by key.
func (m *Meter) takeUnsaved() (numbers map[int64]bool, values map[string][]byte) {
	m.mu.Lock()
	defer m.mu.Unlock()

	numbers = m.unsaved
	m.unsaved = map[int64]bool{}
	values = map[string][]byte{}
	for n := range numbers {
		var value []byte // nil removes the day
		if d := m.days[n]; d != nil {
			value, _ = json.Marshal(d) // this can't fail for a day
		}
		values[dayPrefix+strconv.FormatInt(n, 10)] = value
	}
	return numbers, values
}

// Count wraps a connection so that its bytes are counted, unless it leads to a member of this group. A member
// that has just joined may not be known yet, so isMember is called again, at most once a second, until it
// returns true.
func (m *Meter) Count(c net.Conn, isMember func() bool) net.Conn {
	return &countingConn{Conn: c, meter: m, isMember: isMember}
}

// countingConn is the connection that Count returns.
type countingConn struct {
	net.Conn
	meter    *Meter
	isMember func() bool

	isKnownMember atomic.Bool  // whether isMember has returned true
	checkedAt     atomic.Int64 // the Unix time in seconds at which isMember was last called
}

// Read implements net.Conn.
func (c *countingConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.count(n, 0 /* out */)
	return n, err
}

// Write implements net.Conn.
func (c *countingConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	c.count(0 /* in */, n)
	return n, err
}

// count adds received and sent bytes to the meter, unless the other side is a member of this group.
func (c *countingConn) count(in, out int) {
	if in+out == 0 || c.isKnownMember.Load() {
		return
	}

	now := c.meter.env.Now()
	if c.checkedAt.Load() != now.Unix() {
		if c.isMember() {
			c.isKnownMember.Store(true)
			return
		}
		c.checkedAt.Store(now.Unix())
	}

	c.meter.add(now, in, out)
}

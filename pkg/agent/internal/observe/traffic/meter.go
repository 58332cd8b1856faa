// Package traffic says what the link from a group to its parent carries, may carry, and still has to carry. Each member
// counts its own bytes, and the figures of a link are the sum of its members'. Nothing is reported: the root asks
// when a person does.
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
	// quarter is the unit of the counts. In every time zone, a day begins with a quarter of an hour of UTC.
	quarter        = 15 * time.Minute
	quartersPerDay = int64(24 * time.Hour / quarter)
	// maxDays bounds the days that are kept. The longest two months touch 63 days of UTC.
	maxDays = 66
	// oldMaxDays is how many days agents up to 0.3.0 keep.
	oldMaxDays = 35
	// rateSeconds is the time over which the rate is a mean. A slow link needs some seconds for one piece.
	rateSeconds = 10
	// dayPrefix is followed by the number of a day in the keys of the store.
	dayPrefix = "link/"
)

// Values keeps the counts across restarts. It is a *store.Store.
type Values interface {
	Values(prefix string) (map[string][]byte, error)
	PutValues(map[string][]byte) error
}

// day has the counts of one day of UTC, by quarter of an hour. It is stored as JSON.
type day struct {
	In  [quartersPerDay]int64 `json:"in"`
	Out [quartersPerDay]int64 `json:"out"`
	// Limit is the highest rate that was allowed; nil: it was not noted.
	Limit [quartersPerDay]*int64 `json:"limit"`
	// Saved is what deltas have kept off the link.
	Saved [quartersPerDay]int64 `json:"saved,omitzero"`
	// Long is set if the day was begun by an agent that keeps maxDays.
	Long bool `json:"long,omitempty"`
}

// Meter counts the bytes that this site exchanges with the groups above. It knows no time zone, so its counts stay
// right when the zone of the budget changes. It is safe for concurrent use.
type Meter struct {
	store Values
	env   *env.Env

	mu      sync.Mutex
	days    map[int64]*day // by the number of days since 1970
	unsaved map[int64]bool
	recent  [rateSeconds + 1]struct{ second, bytes int64 }
}

// OpenMeter returns a meter with the counts of a store.
func OpenMeter(e *env.Env, store Values, logger *slog.Logger) (*Meter, error) {
	values, err := store.Values(dayPrefix)
	if err != nil {
		return nil, err
	}
	m := &Meter{env: e, store: store, days: map[int64]*day{}, unsaved: map[int64]bool{}}
	for key, value := range values {
		n, err := strconv.ParseInt(key, 10, 64)
		d := new(day)
		if err == nil {
			err = json.Unmarshal(value, d)
		}
		if err != nil {
			logger.Warn("the stored byte counts of one day are damaged, and are left out", "error", err)
			continue
		}
		m.days[n] = d
	}
	return m, nil
}

// dayAndQuarter returns the number of a time's day, and of its quarter within that day.
func dayAndQuarter(t time.Time) (n, i int64) {
	q := max(t.Unix(), 0) / int64(quarter/time.Second)
	return q / quartersPerDay, q % quartersPerDay
}

// dayForUpdate returns the day and the quarter of a time, for a change. m.mu is held.
func (m *Meter) dayForUpdate(t time.Time) (*day, int64) {
	n, i := dayAndQuarter(t)
	if m.days[n] == nil {
		if len(m.days) >= maxDays { // the farthest day goes, which lies ahead if the clock was wrong
			kept := slices.Sorted(maps.Keys(m.days))
			farthest := kept[0]
			if last := kept[len(kept)-1]; last-n > n-farthest {
				farthest = last
			}
			delete(m.days, farthest)
			m.unsaved[farthest] = true
		}
		m.days[n] = &day{Long: true}
	}
	m.unsaved[n] = true
	return m.days[n], i
}

// add counts bytes that have arrived, and bytes that were sent.
func (m *Meter) add(now time.Time, in, out int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	d, i := m.dayForUpdate(now)
	d.In[i] += int64(in)
	d.Out[i] += int64(out)
	r := &m.recent[uint64(now.Unix())%uint64(len(m.recent))]
	if r.second != now.Unix() {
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

// noteLimit records a rate that is allowed now. A later change of the budget thus leaves the past as it was.
func (m *Meter) noteLimit(now time.Time, rate int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	d, i := m.dayForUpdate(now)
	if noted := d.Limit[i]; noted == nil || budget.Lower(*noted, rate) == *noted {
		d.Limit[i] = &rate
	}
}

// rate returns the bits per second that have arrived in the last whole seconds.
func (m *Meter) rate(now time.Time) (bits int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, r := range m.recent {
		if age := now.Unix() - r.second; age >= 1 && age <= rateSeconds {
			bits += 8 * r.bytes
		}
	}
	return bits / rateSeconds
}

// countsAt returns the counts of the quarter that has a time.
func (m *Meter) countsAt(t time.Time) (in, out int64, limit *int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if n, i := dayAndQuarter(t); m.days[n] != nil {
		return m.days[n].In[i], m.days[n].Out[i], m.days[n].Limit[i]
	}
	return 0, 0, nil
}

// totals returns the bytes in both directions on the day and in the month of a time, in its zone.
func (m *Meter) totals(now time.Time) (today, month int64) {
	return m.sums(now, func(d *day, i int64) int64 { return d.In[i] + d.Out[i] })
}

// savings is like totals for the bytes that deltas have saved.
func (m *Meter) savings(now time.Time) (today, month int64) {
	return m.sums(now, func(d *day, i int64) int64 { return d.Saved[i] })
}

// lastMonth returns the bytes and the savings of the month before that of a time. bytes is nil if an older agent may have
// removed days of that month.
func (m *Meter) lastMonth(now time.Time) (bytes *int64, saved int64) {
	begin := time.Date(now.Year(), now.Month()-1, 1, 0, 0, 0, 0, now.Location())
	if m.mayHaveDropped(begin) {
		return nil, 0
	}
	end := begin.AddDate(0, 1, 0).Add(-time.Second)
	_, total := m.totals(end)
	_, saved = m.savings(end)
	return &total, saved
}

// mayHaveDropped reports whether an older agent had reached its limit of days, and none of them reaches back to a time.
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

func (m *Meter) sums(now time.Time, count func(d *day, i int64) int64) (today, month int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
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

// save stores the days that have changed. If that fails, the next call stores them.
func (m *Meter) save() error {
	m.mu.Lock()
	unsaved := m.unsaved
	values := map[string][]byte{}
	m.unsaved = map[int64]bool{}
	for n := range unsaved {
		var value []byte // nil removes the day
		if d := m.days[n]; d != nil {
			value, _ = json.Marshal(d) // it has only numbers
		}
		values[dayPrefix+strconv.FormatInt(n, 10)] = value
	}
	m.mu.Unlock()
	if len(values) == 0 {
		return nil
	}
	err := m.store.PutValues(values)
	if err != nil {
		m.mu.Lock()
		defer m.mu.Unlock()
		maps.Copy(m.unsaved, unsaved)
	}
	return err
}

// Count returns a connection whose bytes are counted, unless it leads to a member of the group. A member that has
// just joined may not be known yet, so isMember is asked once a second until it returns true.
func (m *Meter) Count(c net.Conn, isMember func() bool) net.Conn {
	return &countingConn{Conn: c, meter: m, isMember: isMember}
}

type countingConn struct {
	net.Conn
	meter         *Meter
	isMember      func() bool
	isKnownMember atomic.Bool
	checkedAt     atomic.Int64 // the second in which isMember was last called
}

// Read implements net.Conn.
func (c *countingConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.count(n, 0)
	return n, err
}

// Write implements net.Conn.
func (c *countingConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	c.count(0, n)
	return n, err
}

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

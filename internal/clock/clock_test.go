package clock

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

const day = 24 * time.Hour

// machine has a clock that a test can set wrong.
type machine struct {
	*Clock
	t     *testing.T
	wrong time.Duration
}

func onMachine(t *testing.T, name string, test func(*machine)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			m := &machine{t: t}
			m.Clock = Open(filepath.Join(t.TempDir(), "clock"), func() time.Time { return time.Now().Add(m.wrong) })
			test(m)
		})
	})
}

func (m *machine) restart(off, wrong time.Duration) {
	if err := m.Save(); err != nil {
		m.t.Fatal(err)
	}
	time.Sleep(off)
	m.wrong = wrong
	m.Clock = Open(m.path, m.machineTime)
}

// is checks whether the clock is in doubt, and how far Now is behind the true time.
func (m *machine) is(doubted bool, behind time.Duration) {
	m.t.Helper()
	if got := time.Since(m.Now()); (m.Doubt() != nil) != doubted || got != behind {
		m.t.Fatalf("doubt %+v and %s behind, want %v and %s", m.Doubt(), got, doubted, behind)
	}
}

func TestJump(t *testing.T) {
	for _, wrong := range []time.Duration{400 * day, 8 * time.Hour, -10 * time.Minute, -27 * 365 * day} {
		onMachine(t, wrong.String(), func(m *machine) {
			before := m.Now()
			m.wrong = wrong
			time.Sleep(day)
			if m.is(true, 0); !m.Believed().Equal(before) {
				m.t.Errorf("%s is believed, want %s", m.Believed(), before)
			}
			m.restart(time.Minute, wrong)
			m.is(true, time.Minute)
			m.wrong = 0
			m.is(false, 0)
		})
	}
}

func TestSmallSteps(t *testing.T) {
	onMachine(t, "are followed", func(m *machine) {
		m.restart(time.Minute, 0)
		m.is(false, 0)
		m.wrong = -time.Minute
		if m.is(false, time.Minute); !m.Believed().Equal(time.Now()) {
			m.t.Errorf("the believed time went back to %s", m.Believed())
		}
	})
}

func TestCompare(t *testing.T) {
	at := func(wrong time.Duration) time.Time { return time.Now().Add(wrong) }
	onMachine(t, "a machine was off", func(m *machine) {
		m.restart(365*day, 0)
		m.Compare()
		m.Compare(Reading{Site: "a", Time: at(day), Doubted: true})
		m.is(true, 365*day)
		m.Compare(Reading{Site: "a", Time: at(0), Doubted: true, Below: true})
		m.is(false, 0)
	})
	onMachine(t, "two batteries are dead", func(m *machine) {
		m.restart(day, -365*day)
		m.Compare(Reading{Site: "a", Time: at(-365 * day), Doubted: true})
		m.Compare(Reading{Site: "parent", Time: at(-2 * day)})
		m.is(true, day)
		m.Compare(Reading{Site: "parent", Time: at(0)})
		m.is(true, 0)
	})
	onMachine(t, "a city can't move its province beyond the clock", func(m *machine) {
		m.restart(day, day)
		m.Compare(Reading{Site: "city", Time: at(400 * day), Below: true})
		m.is(true, day)
		m.Compare(Reading{Site: "other", Time: at(time.Hour), Below: true}, Reading{Site: "city", Time: at(0), Below: true})
		m.is(true, 0)
	})
	onMachine(t, "one wrong clock confirms no other", func(m *machine) {
		m.restart(0, day)
		m.Compare(Reading{Site: "a", Time: at(day)}, Reading{Site: "b", Time: at(0)}, Reading{Site: "c", Time: at(0)})
		m.Compare(Reading{Site: "a", Time: at(day), Doubted: true})
		if m.is(true, 0); m.Doubt().RefutedBy != "b" {
			m.t.Errorf("%+v", m.Doubt())
		}
	})
	onMachine(t, "the stored time is wrong", func(m *machine) {
		m.wrong = day
		m.Accept()
		m.restart(0, 0)
		m.is(true, -day)
		m.Compare(Reading{Site: "a", Time: at(0)})
		if m.is(false, 0); m.Believed().After(time.Now()) {
			m.t.Errorf("%s is still believed", m.Believed())
		}
	})
}

func TestAssume(t *testing.T) {
	onMachine(t, "counts only without a stored time", func(m *machine) {
		m.restart(0, 0)
		m.Assume(time.Now().Add(day))
		m.is(false, 0)
		if err := os.WriteFile(m.path, make([]byte, 30), 0o600); err != nil {
			m.t.Fatal(err)
		}
		m.wrong = -365 * day
		m.Clock = Open(m.path, m.machineTime)
		m.Assume(time.Now().Add(-day))
		m.is(true, day)
	})
}

func TestBlame(t *testing.T) {
	const drift = 7 * time.Minute
	for _, c := range []struct {
		name               string
		off, wrong, parent time.Duration
		city, blamed       bool
	}{
		{name: "the parent has drifted ahead", off: drift, parent: drift},
		{name: "the parent has drifted back", off: drift, parent: -drift},
		{name: "the parent is in another time zone", off: day, parent: 8 * time.Hour},
		{name: "the own clock has jumped", wrong: day, blamed: true},
		{name: "a city agrees with the parent", off: day, wrong: drift, city: true, blamed: true},
	} {
		onMachine(t, c.name, func(m *machine) {
			m.restart(c.off, c.wrong)
			theirs := time.Now().Add(c.parent)
			readings := []Reading{{Site: "parent-a", Time: theirs}, {Site: "parent-b", Time: theirs}}
			if c.city {
				readings = append(readings, Reading{Site: "city", Time: theirs, Below: true})
			}
			for range 2 { // the time that it has taken from the parent is no evidence
				m.Compare(readings...)
				if d := m.Doubt(); d.Blamed != c.blamed || d.Difference != c.wrong-c.parent {
					m.t.Errorf("%+v", d)
				}
			}
		})
	}
}

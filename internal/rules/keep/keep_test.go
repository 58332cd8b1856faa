package keep

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// parse reads tags, the oldest first, as NAME=IMAGE with flags after commas: "moved", "pinned", "away" for a tag that has
// not arrived, the number of the rollout that promoted it, and "elsewhere" if that has not reached the group.
func parse(text string) (tags []Tag, arrived func(Tag) bool) {
	away := map[string]bool{}
	for word := range strings.FieldsSeq(text) {
		flags := strings.Split(word, ",")
		t := Tag{Moved: slices.Contains(flags, "moved"), Pinned: slices.Contains(flags, "pinned")}
		t.Name, t.Image, _ = strings.Cut(flags[0], "=")
		for _, flag := range flags {
			if n, err := strconv.ParseInt(flag, 10, 64); err == nil {
				t.Promoted = time.Unix(n, 0)
			}
		}
		if !slices.Contains(flags, "elsewhere") {
			t.Released = t.Promoted
		}
		away[t.Name] = slices.Contains(flags, "away")
		tags = append(tags, t)
	}
	slices.Reverse(tags)
	return tags, func(t Tag) bool { return !away[t.Name] }
}

// series repeats a text with the numbers from 10 to 21 in place of #.
func series(form string) (text string) {
	for n := 10; n <= 21; n++ {
		text += " " + strings.ReplaceAll(form, "#", fmt.Sprint(n))
	}
	return text + " "
}

func TestMayGo(t *testing.T) {
	for _, c := range []struct {
		name       string
		keep       int
		tags, stay string
	}{
		{"the newest stay", 2, "1=A 2=B 3=C", "B C"},
		{"without a limit all stay", 0, "1=A 2=B", "A B"},
		{"an image counts once", 2, "1=A 2=B latest=B", "A B"},
		{"an image is as new as its newest tag", 1, "1=A 2=B again=A", "A"},
		{"nothing has arrived", 2, "1=A 2=B 3=C,away 4=D,away", "A B"},
		{"one has arrived", 2, "1=A 2=B 3=C,away 4=D", "B D"},
		{"builds come faster than the link", 1, "1=A 2=B 3=C,away 4=D,away", "B"},
		{"one tag of an image is enough", 1, "1=A 2=B latest=B,away", "B"},
		{"a pin", 1, "1=A,pinned 2=B 3=C", "A C"},
		{"a pinned image counts while it is new", 2, "1=A 2=B,pinned 3=C", "B C"},
		{"channels", 1, "live=A,1 latest=B,2 live-arm64=C,3 v1=D,4 5=E 6=F", "A B C D F"},
		{"a tag that nobody promoted is no channel", 1, "main=A,moved 1=B", "B"},
		{"a version that has moved is a channel", 1, "v1=A,1,moved v2.0=B,2 v2.1=C,3 v2.2=D,4", "A C D"},
		{"the last two versions", 1, "v1=A,1 v2=B,2 v3=C,3 4=D", "B C D"},
		{"all tags of their rollouts", 1, "v1=A,1 v2=B,2 v2-arm=C,2 v3=D,3", "B C D"},
		{"channels replace no version", 1, "v1=A,1 canary=B,2 test=C,3", "A B C"},
		{"neither do versions for other groups", 1, "v1=A,1 v2=B,2,elsewhere v3=C,3,elsewhere", "A C"},
		{"the next versions are on their way", 1, "v1=A,1 2=B v3=C,2,away v4=D,3,away", "A B"},
		{"an old version was promoted again", 1, "v1=A,4 v2=B,2 v3=C,3", "A C"},
		{"each version is promoted", 2, series("v1.#.0-rc1=#,#"), "20 21"},
		{"each date is promoted", 2, series("release-202612#=#,#"), "20 21"},
		{"each commit is promoted", 2, series("ab#f0c=#,#") + series("main-gab#f0c=#,#"), "20 21"},
		{"channels are bounded", 1, series("build#=#,#"), "12 13 14 15 16 17 18 19 20 21"},
		{"numbered channels displace no named one", 1, "stable=A,1" + series("1.#=#,#,moved"), "13 14 15 16 17 18 19 20 21 A"},
	} {
		t.Run(c.name, func(t *testing.T) {
			tags, arrived := parse(c.tags)
			r := New(c.keep, tags)
			var stay []string
			for _, tag := range tags {
				goes := r.MayGo(tag.Image, arrived)
				if goes && r.Spared()[tag.Image] {
					t.Errorf("%s is spared, and may go", tag.Image)
				}
				if !goes && arrived(tag) {
					stay = append(stay, tag.Image)
				}
			}
			slices.Sort(stay)
			if got := strings.Join(slices.Compact(stay), " "); got != c.stay {
				t.Errorf("%q stay, want %q", got, c.stay)
			}
		})
	}
}

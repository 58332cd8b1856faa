package reconcile_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/reconcile"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// decideWords are the words that describe facts in the tables. Without any, a site at headquarters shows the
// target T of the record, and has stored that. H is an earlier target, and X was never published.
var decideWords = map[string]func(*reconcile.Facts){
	"gone":      func(f *reconcile.Facts) { f.Ours.Digest = "" },
	"H":         func(f *reconcile.Facts) { f.Ours.Digest = "H" },
	"X":         func(f *reconcile.Facts) { f.Ours.Digest = "X" },
	"behind":    func(f *reconcile.Facts) { f.Base.Digest, f.BaseRevision = "H", 4 },
	"ahead":     func(f *reconcile.Facts) { f.BaseRevision = 6 },
	"no-base":   func(f *reconcile.Facts) { f.Base, f.BaseRevision = reconcile.Side{}, 0 },
	"intent-X":  func(f *reconcile.Facts) { f.Intent = "X" },
	"no-record": func(f *reconcile.Facts) { f.Theirs, f.Base, f.BaseRevision = nil, reconcile.Side{}, 0 },
	"tombstone": func(f *reconcile.Facts) { f.Theirs = record(true) },
	"signed":    func(f *reconcile.Facts) { f.Theirs = record(false, "S") },
	"below":     func(f *reconcile.Facts) { f.Place = reconcile.Below },
	"own":       func(f *reconcile.Facts) { f.Own = true },
	"unkept":    func(f *reconcile.Facts) { f.Unkept = true },
	"report":    func(f *reconcile.Facts) { f.Drift = reconcile.Drift{Changed: "report", Deleted: "report"} },
	"accept":    func(f *reconcile.Facts) { f.Drift = reconcile.Drift{Changed: "accept", Deleted: "accept"} },
	"notified":  func(f *reconcile.Facts) { f.PushedAt = pushTime.Add(time.Second) },

	"dated":         func(f *reconcile.Facts) { f.HasPushTimes = true },
	"swept":         func(f *reconcile.Facts) { f.Swept = true },
	"shadow":        func(f *reconcile.Facts) { f.Shadow = true },
	"frozen":        func(f *reconcile.Facts) { f.Frozen = true },
	"overwritten":   func(f *reconcile.Facts) { f.Overwritten = true },
	"announced":     func(f *reconcile.Facts) { f.Announced = true },
	"deletion":      func(f *reconcile.Facts) { f.Deletion = &catalogv1.Deletion{} },
	"restore":       func(f *reconcile.Facts) { f.Deletion = &catalogv1.Deletion{Restore: true} },
	"tag-deleted":   func(f *reconcile.Facts) { f.DeletionReported = true },
	"image-deleted": func(f *reconcile.Facts) { f.DeletionReported, f.ImageDeleted = true, true },
	"index":         func(f *reconcile.Facts) { f.Index = true },
	"lacks":         func(f *reconcile.Facts) { f.LacksPlatforms = true },
	"incomplete":    func(f *reconcile.Facts) { f.Incomplete = true },
	"newest":        func(f *reconcile.Facts) { f.Newest = true },
	"only":          func(f *reconcile.Facts) { f.Only = true },
	"live":          func(f *reconcile.Facts) { f.Live = true },
	"may-lapse":     func(f *reconcile.Facts) { f.MayLapse, f.Deletes = true, "ignore" },
	"undecided":     func(f *reconcile.Facts) { f.BaseIsNewer = true },
	"shared":        func(f *reconcile.Facts) { f.Shared = true },
	"by-member":     func(f *reconcile.Facts) { f.Shared, f.Own, f.ByMember = true, true, true },
	"member-works":  func(f *reconcile.Facts) { f.MemberWorks = true },
	"2m":            func(f *reconcile.Facts) { f.DisputedFor = 2 * time.Minute },
	"up-to-date":    func(f *reconcile.Facts) { f.UpToDate = true },
	"1s":            func(f *reconcile.Facts) { f.DisputedFor = time.Second },
	"4s":            func(f *reconcile.Facts) { f.DisputedFor = 4 * time.Second },
}

var (
	// An answer is written as +name or -name.
	questionNames = []string{
		reconcile.HasPlatforms: "platforms", reconcile.IsListed: "listed", reconcile.IsIntact: "intact",
		reconcile.ChangedByUser: "user", reconcile.HasReferrers: "referrers", reconcile.HasTarget: "target",
		reconcile.PredatesTarget: "predates",
	}
	nextNames = []string{
		reconcile.Act: "act", reconcile.Ask: "ask", reconcile.Requeue: "requeue", reconcile.Pause: "pause",
		reconcile.StandBy: "stand-by", reconcile.Freeze: "freeze", reconcile.Watch: "watch",
		reconcile.Republish: "republish", reconcile.Recall: "recall", reconcile.Distrust: "distrust",
	}
)

func decideOn(t *testing.T, words string) reconcile.Decision {
	t.Helper()
	shown := reconcile.Side{Known: true, Digest: "T"}
	f := reconcile.Facts{
		Input: reconcile.Input{
			Ours: shown, Base: shown, BaseRevision: 5, Theirs: record(false),
			PublishMatch: true, Deletes: "propagate", ClockBound: bound,
		},
		NotificationDelay: 2 * time.Second, DeletionTime: 3 * time.Second, RecordDelay: 4 * time.Second,
		Answers: map[reconcile.Question]bool{},
	}
	for _, word := range strings.Fields(words) {
		if set := decideWords[word]; set != nil {
			set(&f)
		} else if q := slices.Index(questionNames, word[1:]); q > 0 {
			f.Answers[reconcile.Question(q)] = word[0] == '+'
		} else {
			t.Fatalf("unknown word %q", word)
		}
	}
	return reconcile.Decide(f)
}

// summary returns the question of a decision, or else its step, its action, and what else is set.
func summary(d reconcile.Decision) string {
	if d.Next == reconcile.Ask {
		return "ask " + questionNames[d.Question]
	}
	var set []string
	for name, on := range map[string]bool{
		d.Wait.String(): d.Wait != 0, "disputed": d.Disputed, "forget": d.Forget, "moves": d.Moves,
		"referrers": d.Referrers, "turn": d.Turn, "withdraw": d.Withdraw, "warn": d.Warn,
	} {
		if on {
			set = append(set, name)
		}
	}
	slices.Sort(set)
	return strings.TrimSpace(fmt.Sprintln(nextNames[d.Next], d.Action, strings.Join(set, " ")))
}

func TestDecide(t *testing.T) {
	for rule, rows := range map[string][][2]string{
		"a tag that is back": {
			{"", "act none"},
			{"deletion", "act none withdraw"},
			{"gone deletion -listed +intact", "act unpublish"},
		},
		"a listed deletion outlives the store": {
			{"gone no-base deletion", "recall deliver"},
			{"gone no-base restore -listed", "act deliver moves"},
		},
		"a tag that a new registry has never had does not lapse": {
			{"gone may-lapse -listed +intact", "act lapse"},
			{"gone may-lapse no-base undecided -listed +intact", "act report"},
		},
		"an overwritten push comes first": {
			{"overwritten swept below index no-base", "republish adopt"},
			{"overwritten shadow gone no-base image-deleted", "republish deliver"},
		},
		"the newest image and the live release": {
			{"below accept gone -listed", "act accept"},
			{"below accept gone newest", "act deliver warn"},
			{"below accept gone newest frozen", "act deliver warn"},
			{"below accept gone newest swept", "requeue deliver warn"},
			{"below accept gone newest only -listed", "act accept warn"},
			{"below accept gone live only", "act deliver warn"},
			{"below accept X newest live", "act accept"},
			{"below report gone newest live -listed", "act report"},
		},
		"a tag that a backup has set back": {
			{"H +intact", "act publish"},
			{"H dated +intact", "ask predates"},
			{"H dated notified +intact", "act publish"},
			{"H dated +intact -predates", "act publish"},
			{"H dated +intact +predates", "act deliver"},
			{"X dated +intact +predates", "ask target"},
			{"X dated +intact +predates +target", "act publish"},
			{"X dated 4s +intact +predates -target", "act conflict disputed"},
		},
		"platforms": {
			{"below index lacks", "act deliver"},
			{"below index", "act none"},
			{"below lacks", "act none"},
			{"index lacks", "act none"},
			{"below index lacks unkept no-base", "act none"},
			{"below index behind", "act adopt"},
			{"below index no-base", "ask platforms"},
			{"below index no-base +platforms", "act adopt"},
			{"below index no-base -platforms", "act deliver"},
		},
		"a sweep only finds work": {
			{"swept", "act none"},
			{"swept behind", "requeue adopt"},
			{"swept below index lacks", "requeue deliver"},
			{"swept X announced", "requeue publish"},
			{"swept gone", "requeue unpublish"},
			{"swept X behind 1s", "requeue conflict disputed"},
			{"swept below X report", "act report"},
			{"swept below X accept", "act accept"},
			{"swept below no-record", "act foreign"},
		},
		"an announced push": {
			{"announced X", "pause publish"},
			{"announced gone", "pause unpublish"},
			{"announced H behind", "act deliver moves"},
		},
		"losses": {
			{"incomplete", "act deliver"},
			{"incomplete ahead", "act none"},
			{"incomplete below unkept no-base", "act none"},
			{"incomplete below X report", "act report"},
			{"incomplete gone tombstone", "act adopt"},
			{"gone below", "act deliver"},
			{"gone", "ask listed"},
			{"gone below accept", "ask listed"},
			{"gone below report -listed", "act report"},
			{"gone +listed 1s", "pause deliver 2s disputed"},
			{"gone +listed 4s", "act deliver disputed"},
		},
		"a wiped registry": {
			{"X", "ask intact"},
			{"X notified", "ask intact"},
			{"X +intact", "act publish"},
			{"X -intact", "distrust publish"},
			{"gone -listed", "ask intact"},
			{"gone -listed -intact", "distrust unpublish"},
			{"no-record", "ask intact"},
			{"no-record notified", "act publish"},
		},
		"a conflict waits for the notification": {
			{"X behind frozen shared", "pause conflict 2s disputed"},
			{"X behind 1s", "pause conflict 1s disputed"},
			{"X behind 4s", "act conflict disputed moves"},
			{"X behind notified", "act conflict moves"},
		},
		"a freeze": {
			{"frozen H behind shared", "freeze deliver moves"},
			{"frozen X behind notified", "freeze conflict moves"},
			{"frozen tombstone", "freeze remove moves"},
			{"frozen below unkept", "freeze trim moves"},
			{"frozen below X", "act deliver"},
			{"frozen incomplete behind", "act deliver"},
			{"frozen X +intact", "act publish"},
		},
		"an earlier image in a shared storage": {
			{"by-member H behind", "ask target"},
			{"by-member H behind -target", "act deliver moves turn"},
			{"by-member H behind +target", "stand-by publish disputed"},
			{"by-member H behind +target 2m +intact", "act publish disputed"},
			{"by-member H behind notified +intact", "act publish"},
			{"by-member H no-base notified +intact", "act publish"},
			{"by-member H no-base +target", "stand-by deliver disputed"},
			{"by-member H behind +target 2m member-works", "stand-by publish disputed"},
			{"by-member H +intact", "act publish"},
			{"by-member X behind +intact", "act publish"},
		},
		"shared storage": {
			{"shared H behind", "act deliver moves turn"},
			{"shared tombstone", "act remove moves turn"},
			{"shared below X intent-X", "act deliver turn"},
			{"shared below X 1s up-to-date", "stand-by deliver disputed turn"},
			{"shared below X 4s", "stand-by deliver disputed turn"},
			{"shared below X 4s up-to-date", "act deliver disputed turn"},
			{"shared X behind notified", "stand-by conflict disputed moves turn"},
			{"shared below X report", "stand-by report disputed"},
			{"shared below X report 4s up-to-date", "act report disputed"},
			{"shared below unkept", "act trim moves"},
			{"shared behind", "act adopt"},
			{"behind signed", "act adopt referrers"},
			{"shared behind signed", "ask referrers"},
			{"shared behind signed +referrers", "act adopt"},
			{"shared behind signed -referrers", "act adopt referrers turn"},
		},
		"shadow mode finds a deletion without a base": {
			{"shadow gone no-base image-deleted swept", "recall deliver"},
			{"shadow gone no-base tag-deleted own", "recall deliver"},
			{"shadow gone no-base tag-deleted", "watch deliver"},
			{"shadow gone no-base image-deleted restore", "watch deliver"},
			{"shadow gone no-base image-deleted below", "watch deliver"},
		},
		"shadow mode only publishes": {
			{"shadow incomplete below index lacks", "watch none"},
			{"shadow H behind swept frozen shared", "watch deliver"},
			{"shadow X behind", "watch conflict"},
			{"shadow tombstone", "watch remove"},
			{"shadow X swept announced", "requeue publish"},
			{"shadow X announced", "pause publish"},
			{"shadow gone own", "ask intact"},
			{"shadow H own -intact", "distrust publish"},
			{"shadow X +intact", "act publish"},
		},
		"shadow mode publishes nothing from a backup": {
			{"shadow +intact gone deletion", "act unpublish"},
			{"shadow +intact gone tag-deleted", "act unpublish"},
			{"shadow +intact gone tag-deleted own restore", "watch deliver forget"},
			{"shadow +intact gone", "watch deliver forget"},
			{"shadow +intact gone own", "ask user"},
			{"shadow +intact gone own +user", "act unpublish"},
			{"shadow +intact gone own -user", "watch deliver forget"},
			{"shadow +intact H notified", "watch deliver forget"},
			{"shadow +intact H own notified", "act publish"},
			{"shadow +intact H own notified restore", "act publish withdraw"},
			{"shadow +intact H own", "ask user"},
			{"shadow +intact H own +user", "act publish"},
			{"shadow +intact H own -user", "watch deliver forget"},
		},
	} {
		t.Run(rule, func(t *testing.T) {
			for _, row := range rows {
				if got := summary(decideOn(t, row[0])); got != row[1] {
					t.Errorf("%q: got %q, want %q", row[0], got, row[1])
				}
			}
		})
	}
}

func TestDecide_Reasons(t *testing.T) {
	for words, want := range map[string]string{
		"below index lacks":      "the registry lacks platforms that this site subscribes to",
		"incomplete":             "something under it was lost",
		"gone +listed 4s":        "the tag is there, and its manifest was lost",
		"shadow below X no-base": "it shows another image",
		"shadow gone no-base":    "it is missing there",
		"shadow +intact H":       "an older version is here",
		"shadow +intact gone":    "the tag is missing here",
	} {
		if got := decideOn(t, words).Reason; got != want {
			t.Errorf("%q: got %q, want %q", words, got, want)
		}
	}
}

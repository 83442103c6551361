//go:build go1.25

package idemotel_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemotel"
	"github.com/stretchr/testify/require"
)

func TestAMessagesAgeEndsWhenItsFirstRunBegins(t *testing.T) {
	for name, test := range map[string]struct {
		sentAt func() time.Time
		err    error
		want   string // in seconds, or "" if no age is recorded
	}{
		"a success":                 {ago(time.Minute), nil, "60"},
		"retries":                   {ago(time.Minute), errBroken, "60"},
		"a clock that is ahead":     {ago(-time.Minute), nil, "0"},
		"milliseconds as seconds":   {fixed(time.Unix(1700000000000, 0)), nil, ""},
		"no time":                   {fixed(time.Time{}), nil, ""},
		"a requeue after a backoff": {ago(time.Minute), idem.WithOutcome(nil, idem.Requeue), ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			scrape := scraped(t)
			r := &idem.Receiver[*delivery]{Observe: idemotel.Observe(), MaxAttempts: 3, Logger: noLog}
			r.Handle = func(context.Context, *delivery) error { time.Sleep(time.Second); return test.err }
			require.ErrorIs(t, r.Receive(t.Context(), &delivery{id: "a", sentAt: test.sentAt()}), test.err)
			if test.want == "" {
				require.NotContains(t, findAll(t, `# TYPE (\w+)`, scrape()), "idem_message_age_seconds", name)
				return
			}
			require.Equal(t, []string{test.want, "1"}, findAll(t, `idem_message_age_seconds_(?:sum|count)\S+ (\S+)`, scrape()), name)
			require.Subset(t, findAll(t, `idem_message_age_seconds_bucket.*le="(\w+)"`, scrape()), []string{"600", "86400"})
		})
	}
}

func TestAMessageThatIsReturnedWithoutARunHasAnAge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		scrape := scraped(t)
		idemotel.Observe()(t.Context(), idem.Event{Result: idem.Returned, Reason: "held", Name: "orders", SentAt: ago(time.Hour)()})
		require.Equal(t, []string{"3600"}, findAll(t, `idem_message_age_seconds_sum\S+ (\S+)`, scrape()))
	})
}

func ago(d time.Duration) func() time.Time { return func() time.Time { return time.Now().Add(-d) } }

func fixed(at time.Time) func() time.Time { return func() time.Time { return at } }
